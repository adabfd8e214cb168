//! Teams: their names, their members, and the team that an object belongs to.
//!
//! Every job, framework, task and secret stores its team when it is created. `None` stands for the
//! default team, which owns everything that names no other. A job or a secret of another team is
//! known by its *qualified name*, `NAME@TEAM`. No plain name can contain `@`.

mod policy;
mod table;

use caprock_proto::mesos::v1::{FrameworkInfo, Label, Labels};

use crate::Invalid;

pub use policy::Policy;
pub use table::{Permissions, Team, Teams};

/// The name of the default team.
pub const DEFAULT: &str = "default";
/// The label with the team of a framework, or of a task or an executor of a job. Only the leader
/// sets it.
pub(crate) const LABEL: &str = "caprock_team";
const NAME_BYTES_MAX: usize = 63;

/// Checks the name of a team. It is also a DNS label.
///
/// # Errors
/// The name is not valid.
pub fn check_name(name: &str) -> Result<(), Invalid> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && !name.starts_with('-')
        && !name.ends_with('-');
    is_valid.then_some(()).ok_or_else(|| {
        let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
        Invalid(format!(
            "invalid team name '{}': use up to {NAME_BYTES_MAX} lowercase letters, digits and \
             inner hyphens, such as 'data-science'",
            shown.escape_debug()
        ))
    })
}

/// Converts the name of a team to the form that objects store.
pub fn stored(name: &str) -> Option<&str> {
    (name != DEFAULT).then_some(name)
}

/// Returns the name of an object among those of all teams.
pub fn qualify(name: &str, team: Option<&str>) -> String {
    match team.and_then(stored) {
        Some(team) => format!("{name}@{team}"),
        None => name.to_owned(),
    }
}

/// Splits a qualified name into the plain name and the team.
pub fn split(qualified: &str) -> (&str, Option<&str>) {
    match qualified.rsplit_once('@') {
        Some((name, team)) => (name, stored(team)),
        None => (qualified, None),
    }
}

/// Returns the qualified name that a user means who acts in a team. A name that has a team of its
/// own, such as `web@shop` or `web@default`, keeps it.
pub fn resolve(text: &str, team: Option<&str>) -> String {
    match text.rsplit_once('@') {
        Some((name, named)) => qualify(name, Some(named)),
        None => qualify(text, team),
    }
}

fn of_labels(labels: Option<&Labels>) -> Option<&str> {
    let label = labels?.labels.iter().find(|label| label.key == LABEL)?;
    stored(label.value())
}

/// Returns the team of a framework. The job runner has none, because it runs the jobs of all.
pub fn of_framework(info: &FrameworkInfo) -> Option<&str> {
    of_labels(info.labels.as_ref())
}

/// Returns whether each task and executor of this framework has a team of its own.
pub fn is_shared(info: &FrameworkInfo) -> bool {
    crate::job_runner::describes(info)
}

/// Returns the team of a task or an executor with these labels. The labels of a framework's tasks
/// do not count, because the framework chooses them.
pub fn of_task<'a>(framework: &'a FrameworkInfo, labels: Option<&'a Labels>) -> Option<&'a str> {
    match is_shared(framework) {
        true => of_labels(labels),
        false => of_framework(framework),
    }
}

/// Stores a team in labels, and removes any other that they name.
pub fn set_label(labels: &mut Option<Labels>, team: Option<&str>) {
    if let Some(labels) = labels {
        labels.labels.retain(|label| label.key != LABEL);
    }
    if let Some(team) = team.and_then(stored) {
        labels.get_or_insert_default().labels.push(Label {
            key: LABEL.to_owned(),
            value: Some(team.to_owned()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_resolves_in_the_callers_team_unless_it_names_one() {
        for (text, team, expected) in [
            ("web", None, "web"),
            ("web", Some("default"), "web"),
            ("web", Some("shop"), "web@shop"),
            ("web@blog", Some("shop"), "web@blog"),
            ("web@default", Some("shop"), "web"),
        ] {
            assert_eq!(resolve(text, team), expected);
        }
        assert_eq!(split("db/key@shop"), ("db/key", Some("shop")));
        assert_eq!(split("db/key"), ("db/key", None));
    }

    #[test]
    fn only_tasks_of_jobs_name_their_own_team() {
        let framework = |id: &str, team| {
            let mut info = FrameworkInfo {
                id: Some(id.to_owned().into()),
                ..FrameworkInfo::default()
            };
            "jobs".clone_into(&mut info.name);
            set_label(&mut info.labels, team);
            info
        };
        let mut labels = None;
        set_label(&mut labels, Some("blog"));
        set_label(&mut labels, Some("shop"));
        for (id, team, expected) in [
            ("caprock-jobs-1", None, Some("shop")),
            ("other", None, None),
            ("other", Some("blog"), Some("blog")),
        ] {
            assert_eq!(of_task(&framework(id, team), labels.as_ref()), expected);
        }
    }

    #[test]
    fn names_are_dns_labels() {
        assert!(check_name("data-science2").is_ok());
        for name in [
            "",
            "Shop",
            "a.b",
            "a@b",
            "-a",
            "a-",
            "a\nb",
            &"a".repeat(64),
        ] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
