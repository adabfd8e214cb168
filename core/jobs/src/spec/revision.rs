//! The log revision that a job needs. A leader of the previous release ignores the fields that it
//! does not know, so a job may use a field only when all masters have the field's revision.
//!
//! A field that is newer than the oldest supported revision states its own with [`Since`]. The
//! others are listed in `oldest_revision.txt`, so that a test finds a new field that states none.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use caprock_registry::Feature;
use caprock_registry::OLDEST_REVISION;
use schemars::generate::SchemaSettings;
use schemars::transform::Transform;
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};

use super::Spec;

/// The keyword that holds the revision in the schema of a field.
const KEYWORD: &str = "x-revision";
/// Stands for any name of a map in a path.
const ANY_NAME: &str = "*";

/// The revision of each field by its path, such as `.service.parallel` or `.env.*.template`.
type Revisions = BTreeMap<String, u32>;

static REVISIONS: LazyLock<Revisions> = LazyLock::new(revisions_of::<Spec>);

/// The first log revision whose members understand a field: `#[schemars(transform = Since(N))]`.
#[derive(Debug)]
pub struct Since(pub u32);

impl Transform for Since {
    fn transform(&mut self, schema: &mut Schema) {
        schema.insert(KEYWORD.to_owned(), self.0.into());
    }
}

/// A revision, and the feature that needs it.
pub(crate) type Need = (u32, String);

/// Returns the highest revision that a job needs. A value that becomes valid later than its field
/// needs a check of its own here.
pub fn needed_by(spec: &Spec) -> Need {
    let mut highest = (OLDEST_REVISION, "jobs".to_owned());
    if spec.workspace_name().is_some_and(|it| it.has_times()) {
        let revision = Feature::WorkspaceTimes.revision();
        highest = (revision, "a workspace with times".to_owned());
    }
    // Fields that were added later are only serialized if they differ from their defaults.
    visit(&REVISIONS, "", &json!(spec), &mut highest);
    highest
}

fn revisions_of<T: JsonSchema>() -> Revisions {
    let settings = SchemaSettings::default().with(|it| it.inline_subschemas = true);
    let schema = settings
        .for_serialize()
        .into_generator()
        .into_root_schema_for::<T>();
    let mut revisions = Revisions::new();
    collect(schema.as_value(), "", &mut revisions);
    revisions
}

fn collect(schema: &Value, path: &str, revisions: &mut Revisions) {
    let alternatives = schema["anyOf"].as_array().into_iter().flatten();
    for inner in alternatives.chain(schema.get("items")) {
        collect(inner, path, revisions);
    }
    let mut add = |name: &str, revision: u32, inner: &Value| {
        let path = format!("{path}.{name}");
        collect(inner, &path, revisions);
        revisions.insert(path, revision);
    };
    if let Some(values) = schema
        .get("additionalProperties")
        .filter(|it| it.is_object())
    {
        add(ANY_NAME, 0, values);
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let revision = field[KEYWORD].as_u64().and_then(|it| it.try_into().ok());
        add(name, revision.unwrap_or(OLDEST_REVISION), field);
    }
}

fn visit(revisions: &Revisions, path: &str, value: &Value, highest: &mut Need) {
    for item in value.as_array().into_iter().flatten() {
        visit(revisions, path, item, highest);
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        let known = |name: &str| revisions.get_key_value(&format!("{path}.{name}"));
        let field = known(ANY_NAME).or_else(|| known(name));
        let revision = field.map_or(u32::MAX, |(_, revision)| *revision);
        if revision > highest.0 {
            *highest = (revision, format!("the field '{name}'"));
        }
        if let Some((path, _)) = field {
            visit(revisions, path, value, highest);
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_registry::REVISION;

    use super::*;

    fn fields() -> impl Iterator<Item = (&'static str, u32)> {
        let all = REVISIONS
            .iter()
            .map(|(path, revision)| (&path[1..], *revision));
        all.filter(|(path, _)| !path.ends_with(ANY_NAME))
    }

    fn need(revisions: &Revisions, job: &Value) -> Need {
        let mut highest = Need::default();
        visit(revisions, "", job, &mut highest);
        highest
    }

    #[test]
    fn manual_describes_every_field() {
        let page = include_str!("../../../../docs/reference/jobs.md");
        let sections = ["", "service", "service.health", "sidecars"];
        for (path, _) in fields() {
            let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
            let is_described = ["`", ": "]
                .iter()
                .any(|end| page.contains(&format!("`{name}{end}")));
            let is_required = sections.contains(&section);
            assert!(
                is_described || !is_required,
                "docs/reference/jobs.md lacks '{name}'"
            );
        }
    }

    #[test]
    fn every_new_field_declares_a_revision_that_exists() {
        // The file changes only when the oldest revision rises.
        let oldest = Vec::from_iter(include_str!("oldest_revision.txt").lines());
        let hint = "needs #[schemars(transform = Since(N))] with the next release's revision";
        for (path, revision) in fields() {
            let is_new = !oldest.contains(&path);
            assert_eq!(revision > OLDEST_REVISION, is_new, "'{path}' {hint}");
            assert!(revision <= REVISION, "'{path}' {hint}");
        }
        for path in oldest {
            let exists = fields().any(|it| it.0 == path);
            assert!(exists, "stored jobs still have '{path}'");
        }
    }

    #[test]
    fn job_needs_the_revision_of_a_new_field_only_if_it_uses_the_field() {
        #[derive(JsonSchema, serde::Serialize)]
        struct Job {
            old: bool,
            #[serde(skip_serializing_if = "Option::is_none")]
            #[schemars(transform = Since(REVISION + 1))]
            new: Option<bool>,
        }
        let revisions = revisions_of::<Vec<Job>>();
        let need_of = |new| need(&revisions, &json!([Job { old: true, new }]));
        assert_eq!(need_of(None).0, OLDEST_REVISION);
        let expected = (REVISION + 1, "the field 'new'".to_owned());
        assert_eq!(need_of(Some(true)), expected);
    }

    #[test]
    fn unknown_field_is_supported_by_no_cluster() {
        let job = json!({"name": "a", "service": {"health": {"future": 1}}});
        let expected = (u32::MAX, "the field 'future'".to_owned());
        assert_eq!(need(&REVISIONS, &job), expected);
    }

    #[test]
    fn name_in_a_map_is_not_a_field() {
        let job = json!({"env": {"template": "a", "*.template": "b"}});
        assert_eq!(need(&REVISIONS, &job).0, OLDEST_REVISION);
    }
}
