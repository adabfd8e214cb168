//! Validates downloads.

use std::path::{Component, Path, PathBuf};

use super::{Problem, problem};
use crate::spec::{Fetch, Spec};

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
