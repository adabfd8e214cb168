//! The log revision that a job needs. A leader of an older release ignores the fields that it does
//! not know, so a job may use a field only when all masters have the field's revision.
//!
//! Each field states its revision with `Since`. A field without it needs a revision that no
//! cluster has, so it cannot be used by accident.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use caprock_model::template::{Part, Placeholder};
use caprock_registry::Feature;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::Transform;
use serde_json::{Value, json};

use super::constraint::Constraint;
use super::{Awaited, Spec};

/// The keyword that holds the revision in the schema of a field.
const KEYWORD: &str = "x-revision";
/// Stands for any name of a map in a path.
const ANY_NAME: &str = "*";

/// The revision of each field by its path, such as `.service.parallel` or `.env.*.template`.
static REVISIONS: LazyLock<BTreeMap<String, u32>> = LazyLock::new(|| {
    let settings = SchemaSettings::default().with(|it| it.inline_subschemas = true);
    let schema = settings
        .for_serialize()
        .into_generator()
        .into_root_schema_for::<Spec>();
    let mut revisions = BTreeMap::new();
    collect(schema.as_value(), "", &mut revisions);
    revisions
});

/// The first log revision whose members understand a field.
pub(crate) struct Since(pub u32);

impl Transform for Since {
    fn transform(&mut self, schema: &mut Schema) {
        schema.insert(KEYWORD.to_owned(), self.0.into());
    }
}

/// A revision, and the feature that needs it.
pub(crate) type Need = (u32, String);

/// Returns the highest revision that a job needs.
pub fn needed_by(spec: &Spec) -> Need {
    let health = spec
        .service
        .as_ref()
        .and_then(|service| service.health.as_ref());
    let checks_number = health.is_some_and(|it| spec.fixed_health_port(it).is_some());
    let mut constraints = spec.constraints.iter().flat_map(|it| Constraint::parse(it));
    let templates = || spec.all_templates();
    let mut parts =
        templates().flat_map(|it| caprock_model::template::parse(it.text).unwrap_or_default());
    let zone = spec.time_zone.as_deref();
    let is_task_value = |placeholder: Placeholder<'_>| match placeholder {
        Placeholder::Count
        | Placeholder::Size(_)
        | Placeholder::Attribute(_)
        | Placeholder::Gang(..) => true,
        Placeholder::DnsName => spec.service.is_none(),
        Placeholder::Port(_)
        | Placeholder::HostPort(_)
        | Placeholder::Address
        | Placeholder::HostAddress
        | Placeholder::DnsDomain
        | Placeholder::Index
        | Placeholder::Sandbox
        | Placeholder::Secret(_) => false,
    };
    // These values became valid later than their fields.
    let values = [
        (
            spec.placeholders().any(|it| is_task_value(it.1)),
            Feature::TaskValues,
            "a placeholder for a size, an attribute, a gang or the name of a batch task",
        ),
        (
            spec.awaited().any(|it| it.1 == Awaited::Start),
            Feature::AwaitedStarts,
            "waiting for a start",
        ),
        (
            spec.uses_dns_names(),
            Feature::DnsNames,
            "a DNS name in a template",
        ),
        (
            parts.any(|it| matches!(it, Part::Encoded(..))),
            Feature::JobValues,
            "a filter in a template",
        ),
        (
            templates().any(|it| it.field == "args"),
            Feature::JobValues,
            "a template in 'args'",
        ),
        (
            zone.is_some_and(|it| super::zones::built_in(it).is_none()),
            Feature::JobValues,
            "a time zone that is newer than this release",
        ),
        (
            constraints.any(|it| it.is_for_any_attribute()),
            Feature::Slurm,
            "a constraint on any attribute",
        ),
        (
            spec.awaited().any(|it| it.1 == Awaited::Failure),
            Feature::Slurm,
            "waiting for a failure",
        ),
        (
            spec.schedule.is_some() && !spec.after.is_empty(),
            Feature::Deployments,
            "a schedule that waits for other jobs",
        ),
        (
            spec.command.is_empty(),
            Feature::JobsSchema2,
            "an image without a command",
        ),
        (spec.count == 0, Feature::JobsSchema2, "a count of 0"),
        (
            !spec.named_ports.keys().is_sorted(),
            Feature::Teams,
            "named ports that are not in alphabetical order",
        ),
        (
            checks_number,
            Feature::JobRoutes,
            "a health check on a port number",
        ),
    ];
    let values = values.into_iter().filter(|(is_used, ..)| *is_used);
    let values = values.map(|(_, feature, what)| (feature.revision(), what.to_owned()));
    let mut highest = values
        .max()
        .unwrap_or((Feature::Jobs.revision(), "jobs".to_owned()));
    // Fields that were added later are only serialized if they differ from their defaults.
    visit("", &json!(spec), &mut highest);
    highest
}

fn collect(schema: &Value, path: &str, revisions: &mut BTreeMap<String, u32>) {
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
        add(name, revision.unwrap_or(u32::MAX), field);
    }
}

fn visit(path: &str, value: &Value, highest: &mut Need) {
    for item in value.as_array().into_iter().flatten() {
        visit(path, item, highest);
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        let known = |name: &str| REVISIONS.get_key_value(&format!("{path}.{name}"));
        let field = known(ANY_NAME).or_else(|| known(name));
        let revision = field.map_or(u32::MAX, |(_, revision)| *revision);
        if revision > highest.0 {
            *highest = (revision, format!("the field '{name}'"));
        }
        if let Some((path, _)) = field {
            visit(path, value, highest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> impl Iterator<Item = (&'static str, u32)> {
        let all = REVISIONS
            .iter()
            .map(|(path, revision)| (&path[1..], *revision));
        all.filter(|(path, _)| !path.ends_with(ANY_NAME))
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
    fn every_field_has_a_revision_that_exists() {
        for (path, revision) in fields() {
            let revisions = Feature::Jobs.revision()..=caprock_registry::REVISION;
            let hint = "needs #[schemars(transform = Since(N))] with the next release's revision";
            assert!(revisions.contains(&revision), "'{path}' {hint}");
        }
    }

    #[test]
    fn released_revisions_get_no_further_fields() {
        // A sidecar's check and files are those of a job, and would count twice.
        let own = || {
            fields()
                .filter(|(path, _)| path.matches('.').count() < 2 || !path.starts_with("sidecars."))
        };
        for (revision, count) in [(2, 35), (4, 35), (5, 64), (6, 88)] {
            let hint = "a new field needs a revision that has not been released";
            assert_eq!(own().filter(|it| it.1 <= revision).count(), count, "{hint}");
        }
    }

    #[test]
    fn unknown_field_is_supported_by_no_cluster() {
        let mut highest = Need::default();
        let job = json!({"name": "a", "service": {"health": {"future": 1}}});
        visit("", &job, &mut highest);
        assert_eq!(highest, (u32::MAX, "the field 'future'".to_owned()));
    }

    #[test]
    fn name_in_a_map_is_not_a_field() {
        let mut highest = Need::default();
        visit(
            "",
            &json!({"env": {"template": "a", "*.template": "b"}}),
            &mut highest,
        );
        assert_eq!(highest.0, Feature::Jobs.revision());
    }
}
