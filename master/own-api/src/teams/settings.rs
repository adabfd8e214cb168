//! The settings of a team, as requests give them and as responses show them.

use caprock_jobs::spec::Span;
use caprock_proto::caprock::registry::{TeamPolicy, TeamSettings};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

/// The settings of a team. An update keeps those that it omits, and an empty list or `null` removes
/// one.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "TeamSettings")]
pub(crate) struct Settings {
    /// The name. Only a creation needs it.
    pub name: String,
    /// The roles that the team's work may use. The first is the default.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "Vec<String>", transform = without_default)]
    roles: Option<Vec<String>>,
    /// The users that the team's tasks may run as. The first is the default.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "Vec<String>", transform = without_default)]
    users: Option<Vec<String>>,
    /// The host names that only its routes may use, such as `*.shop.example.com`.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "Vec<String>", transform = without_default)]
    hosts: Option<Vec<String>>,
    /// The ports that only its jobs may use, such as `443` or `8000-8009`.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "Vec<String>", transform = without_default)]
    ports: Option<Vec<String>>,
    /// The time limit of its batch jobs that name none.
    #[serde(deserialize_with = "given_limit")]
    #[schemars(with = "Option<Span>", transform = without_default)]
    default_time_limit: Option<Option<Span>>,
    /// The longest time limit of its batch jobs.
    #[serde(deserialize_with = "given_limit")]
    #[schemars(with = "Option<Span>", transform = without_default)]
    max_time_limit: Option<Option<Span>>,
    /// The parts of the confinement that do not apply to its tasks, or `all` or `none`.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "Vec<String>", transform = without_default)]
    relaxed: Option<Vec<String>>,
    /// Whether its jobs may submit jobs with their task tokens.
    #[serde(deserialize_with = "given")]
    #[schemars(with = "bool", transform = without_default)]
    jobs_submit_jobs: Option<bool>,
    /// Lets a new team read what a deleted team of the same name has left.
    pub inherit: bool,
}

/// Tells a field that is empty or `null` from one that is absent.
fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// Refuses a limit of zero, which the log would take for no limit.
fn given_limit<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<Span>>, D::Error> {
    let limit: Option<Span> = Deserialize::deserialize(field)?;
    match limit.is_some_and(|it| it.0.0 == 0) {
        true => Err(serde::de::Error::custom(
            "a time limit must be longer than zero; to remove it, use --clear or null",
        )),
        false => Ok(Some(limit)),
    }
}

/// A generated client would send a default, and so remove the setting.
fn without_default(schema: &mut schemars::Schema) {
    schema.remove("default");
}

impl Settings {
    /// Returns the settings of a new team, which has nothing to remove.
    pub fn into_creation(self) -> TeamSettings {
        TeamSettings {
            cleared: Vec::new(),
            ..self.into_update()
        }
    }

    /// Returns the change of an existing team.
    pub fn into_update(self) -> TeamSettings {
        let mut cleared = Cleared::default();
        let in_ms = |limit: Option<Option<Span>>| limit.map(|it| it.map_or(0, |span| span.0.0));
        let roles = cleared.unless_set("roles", self.roles);
        let users = cleared.unless_set("users", self.users);
        let policy = TeamPolicy {
            hosts: cleared.unless_set("hosts", self.hosts),
            ports: cleared.unless_set("ports", self.ports),
            default_time_limit_ms: cleared
                .unless_set("default_time_limit", in_ms(self.default_time_limit)),
            max_time_limit_ms: cleared.unless_set("max_time_limit", in_ms(self.max_time_limit)),
            relaxed: cleared.unless_set("relaxed", self.relaxed),
            jobs_submit_jobs: cleared.unless_set("jobs_submit_jobs", self.jobs_submit_jobs),
        };
        TeamSettings {
            roles,
            users,
            policy: (policy != TeamPolicy::default()).then_some(policy),
            cleared: cleared.0,
        }
    }
}

/// The names of the settings that a request gives as empty.
#[derive(Default)]
struct Cleared(Vec<String>);

impl Cleared {
    fn unless_set<T: Default + PartialEq>(&mut self, name: &str, value: Option<T>) -> T {
        if value == Some(T::default()) {
            self.0.push(name.to_owned());
        }
        value.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_setting_is_removed_and_an_absent_one_stays() {
        let parse = |text| serde_json::from_str::<Settings>(text).unwrap();
        assert_eq!(parse("{}").into_update(), TeamSettings::default());
        let text = r#"{"users": [], "max_time_limit": null, "jobs_submit_jobs": false}"#;
        let cleared = parse(text).into_update().cleared;
        assert_eq!(cleared, ["users", "max_time_limit", "jobs_submit_jobs"]);
        assert_eq!(parse(text).into_creation(), TeamSettings::default());
        assert!(serde_json::from_str::<Settings>(r#"{"max_time_limit": "0s"}"#).is_err());
    }
}
