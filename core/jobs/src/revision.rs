//! The log revision that a job needs. A leader of an older release ignores the fields that it does
//! not know, so a job may use a field only when all masters have the field's revision.
//!
//! The revisions come from the field tables in `schema`. A field that is missing there needs a
//! revision that no cluster has, so it cannot be used by accident.

use caprock_registry::{
    JOB_ROUTES_REVISION, JOBS_REVISION, JOBS_SCHEMA_2_REVISION, TEAMS_REVISION,
};
use serde_json::{Value, json};

use crate::schema::{DEFINITIONS, Form};
use crate::spec::Spec;

/// A revision, and the feature that needs it.
pub(crate) type Need = (u32, String);

/// Returns the highest revision that a job needs.
pub(crate) fn needed_by(spec: &Spec) -> Need {
    let health = spec
        .service
        .as_ref()
        .and_then(|service| service.health.as_ref());
    let checks_number = health.is_some_and(|it| spec.fixed_health_port(it).is_some());
    // These values became valid later than their fields.
    let values = [
        (
            spec.command.is_empty(),
            JOBS_SCHEMA_2_REVISION,
            "an image without a command",
        ),
        (spec.count == 0, JOBS_SCHEMA_2_REVISION, "a count of 0"),
        (
            !spec.named_ports.keys().is_sorted(),
            TEAMS_REVISION,
            "named ports that are not in alphabetical order",
        ),
        (
            checks_number,
            JOB_ROUTES_REVISION,
            "a health check on a port number",
        ),
    ];
    let values = values.into_iter().filter(|(is_used, ..)| *is_used);
    let values = values.map(|(_, revision, feature)| (revision, feature.to_owned()));
    let mut highest = values.max().unwrap_or((JOBS_REVISION, "jobs".to_owned()));
    // Fields that were added later are only serialized if they differ from their defaults.
    visit(Form::Fields("Job"), &json!(spec), &mut highest);
    highest
}

fn visit(form: Form, value: &Value, highest: &mut Need) {
    match (form, value) {
        (Form::List(item), Value::Array(items)) => {
            items.iter().for_each(|one| visit(*item, one, highest));
        }
        (Form::Named(item), Value::Object(items)) => {
            items.values().for_each(|one| visit(*item, one, highest));
        }
        (Form::Either(one, other), _) => {
            visit(*one, value, highest);
            visit(*other, value, highest);
        }
        (Form::Fields(definition), Value::Object(values)) => {
            let tables = DEFINITIONS.iter().filter(|(name, _)| *name == definition);
            let fields = tables.flat_map(|(_, fields)| *fields);
            for (name, value) in values {
                let field = fields.clone().find(|field| field.0 == name);
                let revision = field.map_or(u32::MAX, |field| field.1);
                if revision > highest.0 {
                    *highest = (revision, format!("the field '{name}'"));
                }
                if let Some((_, _, form, _)) = field {
                    visit(*form, value, highest);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde::de::value::Error;
    use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

    use super::*;
    use crate::schema::{self, Field};
    use crate::spec::{Health, Service, Sidecar};

    /// Fails with the names of the fields that a struct asks for.
    struct FieldNames;

    impl<'de> Deserializer<'de> for FieldNames {
        type Error = Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            Err(Error::custom("not a struct"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            _: V,
        ) -> Result<V::Value, Error> {
            Err(Error::custom(fields.join(" ")))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    fn assert_complete<T: DeserializeOwned>(table: &[Field]) {
        let parsed = T::deserialize(FieldNames).err().unwrap().to_string();
        let parsed: BTreeSet<&str> = parsed.split(' ').collect();
        let listed: BTreeSet<&str> = table.iter().map(|field| field.0).collect();
        assert_eq!(parsed, listed, "every field needs a row in schema.rs");
    }

    #[test]
    fn every_field_of_the_parser_has_a_revision() {
        assert_complete::<Spec>(schema::JOB);
        assert_complete::<Service>(schema::SERVICE);
        assert_complete::<Sidecar>(schema::SIDECAR);
        assert_complete::<Health>(schema::HEALTH);
    }

    #[test]
    fn manual_describes_every_field() {
        let page = include_str!("../../../docs/reference/jobs.md");
        let tables = [
            schema::JOB,
            schema::SERVICE,
            schema::SIDECAR,
            schema::HEALTH,
        ];
        for (name, ..) in tables.concat() {
            let is_described = ["`", ": "]
                .iter()
                .any(|end| page.contains(&format!("`{name}{end}")));
            assert!(is_described, "docs/reference/jobs.md lacks '{name}'");
        }
    }

    #[test]
    fn released_revisions_get_no_further_fields() {
        let up_to = |revision| {
            let fields = DEFINITIONS.iter().flat_map(|(_, fields)| *fields);
            fields.filter(|field| field.1 <= revision).count()
        };
        for (revision, count) in [(2, 35), (4, 35), (5, 64)] {
            let hint = "a new field needs a revision that has not been released";
            assert_eq!(up_to(revision), count, "{hint}");
        }
        assert_eq!(up_to(caprock_registry::REVISION), up_to(u32::MAX));
    }

    #[test]
    fn field_without_a_row_is_supported_by_no_cluster() {
        let mut highest = Need::default();
        let job = json!({"name": "a", "service": {"health": {"future": 1}}});
        visit(Form::Fields("Job"), &job, &mut highest);
        assert_eq!(highest, (u32::MAX, "the field 'future'".to_owned()));
    }
}
