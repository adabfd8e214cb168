//! Names of tasks and frameworks, by the rules of Mesos-DNS (records/labels/labels.go).

use caprock_model::job_task::JobTaskId;

/// The name of the job runner's framework.
pub(crate) const JOBS: &str = "jobs";
const LABEL_MAX: usize = 63;

/// The labels of a name from right to left, so that the names below it follow it in a sorted map.
pub(crate) type Key = Vec<String>;

/// Converts a name to a DNS label. A name with no ASCII letter or digit stays as it is, so that it
/// can still be looked up over HTTP.
pub fn label(name: &str) -> String {
    let converted = name.chars().filter_map(|c| match c {
        '-' | '.' | '_' => Some('-'),
        _ => c.is_ascii_alphanumeric().then(|| c.to_ascii_lowercase()),
    });
    let converted: String = converted.collect();
    let converted = converted.trim_start_matches('-');
    match converted[..converted.len().min(LABEL_MAX)].trim_end_matches('-') {
        "" => name.replace('.', "-"),
        label => label.to_owned(),
    }
}

/// Returns the key of a framework's name. Dots in the name separate labels.
pub(crate) fn framework_key(name: &str) -> Key {
    let key = key_of(name);
    match key.is_empty() {
        true => vec!["unnamed".to_owned()],
        false => key,
    }
}

/// Returns the key below which a team has all its names.
pub(crate) fn team_key(team: &str) -> Key {
    vec![JOBS.to_owned(), team.to_owned()]
}

/// Returns the key of a service of the job runner.
pub(crate) fn job_key(name: &str, team: Option<&str>) -> Key {
    let mut key = team.map_or_else(|| vec![JOBS.to_owned()], team_key);
    key.push(label(name));
    key
}

/// Returns the name below which a team has its services, without the domain.
pub fn team_domain(team: Option<&str>) -> String {
    text_of(&team.map_or_else(|| vec![JOBS.to_owned()], team_key))
}

/// Returns the name of the instance to which a task of a service belongs, without the domain. The
/// task has an ID such as `web.17.0.1`, and may be a sidecar.
pub fn instance_name(task: &str, team: Option<&str>) -> Option<String> {
    let JobTaskId { name, index, .. } = JobTaskId::parse(task)?;
    let service = job_key(name, team);
    Some(format!("{index}.{}", text_of(&service)))
}

/// Returns the key of a name such as `search.marathon`.
pub(crate) fn key_of(name: &str) -> Key {
    let parts = name.rsplit('.').filter(|part| !part.is_empty());
    parts.map(label).collect()
}

/// Returns the name that a key stands for.
pub(crate) fn text_of(key: &[String]) -> String {
    let labels: Vec<&str> = key.iter().rev().map(String::as_str).collect();
    labels.join(".")
}

/// Splits `host:port`, and removes the brackets of an IPv6 address.
pub fn split_address(address: &str) -> (&str, Option<u16>) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_labels() {
        for (name, expected) in [
            ("Web", "web"),
            ("api.v2_beta", "api-v2-beta"),
            ("_my app!_", "myapp"),
            ("0mq", "0mq"),
            ("größe", "gre"),
            ("日本", "日本"),
        ] {
            assert_eq!(label(name), expected);
        }
        assert_eq!(label(&format!("{}-b", "a".repeat(62))), "a".repeat(62));
    }
}
