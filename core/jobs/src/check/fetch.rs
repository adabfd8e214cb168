//! Validates downloads.

use std::path::{Component, Path, PathBuf};

use super::{Problem, problem};
use crate::spec::{Fetch, Spec};

/// The maximum length of a file name on Linux.
const FILE_NAME_MAX: usize = 255;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    let is_sha256 = |sum: &str| sum.len() == 64 && sum.chars().all(|c| c.is_ascii_hexdigit());
    for fetch in &spec.fetch {
        if let Some(sum) = fetch.sha256.as_ref().filter(|sum| !is_sha256(sum)) {
            let text = format!("invalid sha256 '{sum}': write the 64 digits that sha256sum prints");
            return problem("fetch", text);
        }
        if let Some(destination) = &fetch.destination
            && let Some(text) = destination_problem(spec, fetch, destination)
        {
            return problem("fetch", format!("destination '{destination}': {text}"));
        }
    }
    Ok(())
}

/// Warns about downloads with two names, which a pattern such as `rows.csv.gz*` reads twice. The
/// text omits the query, because it may hold a signature.
pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    spec.fetch
        .iter()
        .filter(|fetch| fetch.destination.is_none())
        .filter_map(|fetch| second_name(fetch.uri.trim()))
        .map(|name| Problem {
            field: "fetch",
            text: format!(
                "'{name}' is also stored under a name with the URL's query, so '{name}*' can \
                 match both: set 'destination: {name}' to store it once, or 'destination: ./' to \
                 also extract an archive"
            ),
        })
        .collect()
}

/// Returns the name without the query, if an agent stores the file under that and under the text
/// after the URL's last slash.
fn second_name(uri: &str) -> Option<&str> {
    let (_, location) = uri.split_once("://").filter(|it| it.0 != "file")?;
    let (path, _) = location.split_once(['?', '#'])?;
    let (_, plain) = path.rsplit_once('/')?;
    let (_, last) = location.rsplit_once('/')?;
    let is_file_name = |name: &str| (1..=FILE_NAME_MAX).contains(&name.len());
    (plain != last && is_file_name(plain) && is_file_name(last)).then_some(plain)
}

fn without_dots(path: &str) -> PathBuf {
    let parts = Path::new(path).components();
    parts.filter(|part| *part != Component::CurDir).collect()
}

fn destination_problem(spec: &Spec, fetch: &Fetch, destination: &str) -> Option<String> {
    let (path, is_directory) = (without_dots(destination), destination.ends_with('/'));
    let is_inside = path
        .components()
        .all(|it| matches!(it, Component::Normal(_)));
    let is_named = is_directory || !matches!(destination.rsplit('/').next(), Some("" | "."));
    if !is_inside || !is_named || destination.contains('\0') {
        let text = "write a file such as 'bin/app' or a directory such as 'data/', relative to the \
                    sandbox and without '..'";
        return Some(text.to_owned());
    }
    let volumes = spec.volumes.iter().map(|volume| &volume.path);
    let taken = volumes.chain(spec.files.keys()).map(String::as_str);
    let mut taken = taken.chain(["stdout", "stderr"]);
    if let Some(taken) = taken.find(|it| path.starts_with(without_dots(it))) {
        return Some(format!(
            "'{taken}' is a volume, a file or the output of the task: choose another path"
        ));
    }
    let name = fetch.uri.split('?').next()?.rsplit('/').next()?;
    let is_archive = name
        .split('.')
        .skip(1)
        .any(|it| matches!(it, "tar" | "tgz" | "zip"));
    (is_archive && !is_directory && !fetch.executable && path.extension().is_none()).then(|| {
        format!("write '{destination}/' to extract the archive, or a name with a suffix to keep it")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn warnings(fetch: &Value) -> Vec<String> {
        let job = json!({"name": "a", "command": "b", "user": "c", "fetch": [fetch]});
        let spec = crate::read(job).unwrap().0;
        crate::check::check(&spec).unwrap();
        let found = crate::check::warnings(&spec);
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn download_with_two_names_causes_a_warning_without_its_query() {
        for rest in ["?sig=secret", "#secret", "?from=old/secret.py"] {
            let found = warnings(&json!(format!("https://example.com/a/rows.gz{rest}")));
            assert_eq!(found.len(), 1, "{rest}");
            assert!(found[0].contains("'destination: rows.gz'"), "{found:?}");
            assert!(!found[0].contains("secret"), "{found:?}");
        }
    }

    #[test]
    fn download_with_one_name_causes_no_warning() {
        let uri = "https://example.com/rows.gz";
        for fetch in [
            json!(uri),
            json!({"uri": format!("{uri}?dl=1"), "destination": "rows.gz"}),
            json!({"uri": format!("{uri}?dl=1"), "destination": "./"}),
            json!(format!("{uri}?sig={}", "x".repeat(300))),
            json!(format!("{uri}?from=old/")),
            json!(format!("{uri}?from=old/rows.gz")),
            json!("https://example.com/?file=rows.gz"),
            json!("file:///srv/rows.gz?dl=1"),
            json!("/srv/rows.gz?dl=1"),
        ] {
            assert_eq!(warnings(&fetch), [""; 0], "{fetch}");
        }
    }
}
