//! Recognizes the files of other systems, whose first unknown field would be a useless error.

const EXAMPLE: &str = "Write a job such as {name: web, image: nginx, count: 2, service: true}; \
                       'caprock job submit --help' has more";

/// Returns advice if a text that is not a job file has the format of another system.
pub(super) fn advice(text: &str) -> Option<String> {
    let is_json = text.trim_start().starts_with(['{', '[']);
    let has = |key: &str| match is_json {
        true => text.contains(&format!("\"{key}\":")),
        false => text.lines().any(|it| it.starts_with(&format!("{key}:"))),
    };
    let (format, fields) = if has("apiVersion") && has("kind") {
        let fields = "replicas become 'count', and resources become 'cpus' and 'mem'";
        ("a Kubernetes manifest", fields)
    } else if has("services") && !has("command") {
        let fields = "each service becomes one job, and environment becomes 'env'";
        ("a Compose file", fields)
    } else if has("TaskGroups") || text.lines().any(|line| line.starts_with("job \"")) {
        let fields = "each group becomes one job, and resources become 'cpus' and 'mem'";
        ("a Nomad job", fields)
    } else if is_json && has("id") && ["cmd", "container", "apps"].into_iter().any(has) {
        return Some(
            "this is a Marathon app, not a job file. Convert it with 'caprock job convert FILE'"
                .to_owned(),
        );
    } else if text.starts_with("#!") && !has("name") {
        return Some(
            "this is a script, not a job file. Save it as a file whose name ends in .sh, and \
             submit that with 'caprock job submit FILE'"
                .to_owned(),
        );
    } else {
        return None;
    };
    Some(format!(
        "this is {format}, not a job file. {EXAMPLE}. In a job file, {fields}"
    ))
}
