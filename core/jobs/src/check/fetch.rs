//! Validates downloads.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use super::{Problem, problem};
use crate::spec::{Fetch, Spec};

/// The suffixes of the files that agents extract, other than single compressed files.
const ARCHIVES: [&str; 10] = [
    ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".tar.zst", ".tzst", ".zip",
];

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
    check_paths_differ(spec)
}

/// Refuses a download that would replace an earlier one. An archive is extracted before that. The
/// text omits the URIs, because a query may hold a signature.
fn check_paths_differ(spec: &Spec) -> Result<(), Problem> {
    let mut stored = BTreeMap::new();
    for fetch in &spec.fetch {
        let (uri, destination) = (fetch.uri.trim(), fetch.destination.as_deref());
        let directory = destination.unwrap_or("./");
        let is_file = !directory.ends_with('/');
        let name = if is_file { "" } else { file_name(uri) };
        if !is_file && name.is_empty() {
            continue;
        }
        let path = without_dots(&format!("{directory}{name}"));
        if stored.get(&path).is_some_and(|earlier| *earlier != uri) {
            let text = format!(
                "two downloads would be stored as '{}': give each its own 'destination'",
                path.display()
            );
            return problem("fetch", text);
        }
        let marks_archive = |text: &str| ARCHIVES.iter().any(|it| text.ends_with(it));
        let is_archive = marks_archive(name) || (destination.is_none() && marks_archive(uri));
        if fetch.executable || !is_archive {
            stored.insert(path, uri);
        }
    }
    Ok(())
}

/// Returns the last component of a URI's path.
fn file_name(uri: &str) -> &str {
    let has_query = uri.contains("://") && !uri.starts_with("file:");
    let split = uri.split_once(['?', '#']).filter(|_| has_query);
    let path = split.map_or(uri, |(path, _)| path);
    path.rsplit('/').next().unwrap_or(path)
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

    fn refusal(fetch: &Value) -> Option<String> {
        let job = json!({"name": "a", "command": "b", "user": "c", "fetch": fetch});
        let spec = crate::read(job).unwrap().0;
        crate::check::check(&spec).err().map(|it| it.to_string())
    }

    #[test]
    fn downloads_with_the_same_path_are_refused_without_their_queries() {
        let uri = "https://example.com/rows.gz";
        for fetch in [
            json!([format!("{uri}?sig=secret1"), format!("{uri}?sig=secret2")]),
            json!([uri, "/srv/rows.gz"]),
            json!([uri, {"uri": "/srv/other", "destination": "./rows.gz"}]),
        ] {
            let text = refusal(&fetch).unwrap();
            assert!(text.contains("stored as 'rows.gz'"), "{text}");
            assert!(!text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn downloads_that_lose_nothing_may_share_a_name() {
        let uri = "https://example.com/rows.gz";
        for fetch in [
            json!([uri, uri]),
            json!([uri, {"uri": format!("{uri}?part=2"), "destination": "second/"}]),
            json!([
                "https://example.com/a/v1.tgz",
                "https://example.com/b/v1.tgz"
            ]),
            json!([
                "https://example.com/get?f=a.zip",
                "https://example.com/get?f=b.zip"
            ]),
        ] {
            assert_eq!(refusal(&fetch), None, "{fetch}");
        }
    }
}
