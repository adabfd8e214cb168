//! Validates `workspace`, `results` and `inputs`. The leader checks what they refer to.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use super::{Problem, problem};
use crate::spec::{Contents, INPUTS_DIRECTORY, Spec};

/// Each task carries the paths of the results.
const RESULTS_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 255;
const INPUTS_MAX: usize = 1_000;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    if spec.workspace.as_ref().is_some_and(String::is_empty) {
        return problem("workspace", "it is empty: name a directory, such as '.'");
    }
    let is_hash =
        |it: &String| (4..=64).contains(&it.len()) && it.bytes().all(|it| it.is_ascii_hexdigit());
    if !spec.commit.iter().all(is_hash) {
        return problem(
            "commit",
            "it is not a hash: write the output of 'git rev-parse HEAD'",
        );
    }
    if let Some(path) = &spec.work_dir
        && spec.uses_store()
        && leaves_sandbox(Path::new(path))
    {
        let text = format!(
            "'{path}' is outside the sandbox, where 'workspace', 'results' and 'inputs' are: write \
             a relative path, or change the directory in the command"
        );
        return problem("work_dir", text);
    }
    check_results(spec)?;
    check_inputs(spec)
}

fn leaves_sandbox(path: &Path) -> bool {
    let stays = |it| matches!(it, Component::Normal(_) | Component::CurDir);
    !path.components().all(stays)
}

fn check_results(spec: &Spec) -> Result<(), Problem> {
    if !spec.results.is_empty() && spec.service.is_some() {
        let text = "they apply to batch jobs: keep the files of a service in 'volumes'";
        return problem("results", text);
    }
    if spec.results.len() > RESULTS_MAX {
        let text = format!("there are more than {RESULTS_MAX}: name a directory that has them");
        return problem("results", text);
    }
    let mut paths = spec.results.iter().zip(spec.result_paths());
    let found = paths.find_map(|(text, plain)| Some((text, fault(spec, text, Path::new(&plain))?)));
    found.map_or(Ok(()), |(text, fault)| {
        problem("results", format!("'{}' {fault}", text.escape_debug()))
    })
}

/// Returns what is wrong with a result, given as it was written and without redundant parts.
fn fault(spec: &Spec, text: &str, path: &Path) -> Option<&'static str> {
    let mut mounts = spec.volumes.iter().map(|it| Path::new(&it.path));
    let files = spec.files.iter();
    let mut secrets = files.filter(|(_, it)| !matches!(it.contents, Contents::Text(_)));
    Some(if text.len() > PATH_BYTES_MAX {
        "is too long: name a directory that has it"
    } else if text.contains(char::is_control) {
        "has a control character: write a path"
    } else if leaves_sandbox(Path::new(text)) || text.starts_with('~') {
        "is outside the sandbox: write a relative path without '..'"
    } else if path.as_os_str().is_empty() {
        "is the whole sandbox: write the results to a directory, and name that"
    } else if text.contains(['*', '?', '$']) {
        "is not expanded: write the files to a directory, and name that"
    } else if text.contains(',') {
        "has a comma: write several results as a list, or repeat --result"
    } else if path.starts_with(INPUTS_DIRECTORY) {
        "is where tasks find the results of others: use another name"
    } else if mounts.any(|it| path.starts_with(it) || it.starts_with(path)) {
        "overlaps a volume, which is not stored: copy the files to another directory"
    } else if secrets.any(|(file, _)| Path::new(file).starts_with(path)) {
        "would store a secret or a template of 'files': put that file elsewhere"
    } else {
        return None;
    })
}

fn check_inputs(spec: &Spec) -> Result<(), Problem> {
    if spec.inputs.len() > INPUTS_MAX {
        let text = format!("there are more than {INPUTS_MAX}: make those jobs one array");
        return problem("inputs", text);
    }
    let mut seen = BTreeSet::new();
    for (name, directory) in spec.inputs.iter().zip(spec.input_directories()) {
        let fits = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
        let text = if name.contains(':') {
            format!("'{name}' has a condition, but an input has to succeed: write only the job")
        } else if directory.is_empty() || !directory.chars().all(fits) {
            format!("'{name}' is not a job: write the name or the ID of a job with 'results'")
        } else if !seen.insert(directory) {
            format!("'{directory}' appears twice: remove one, or write the IDs of the jobs")
        } else {
            continue;
        };
        return problem("inputs", text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn checked(mut job: Value) -> Result<Vec<String>, String> {
        for field in ["name", "command", "user"] {
            job[field] = "a".into();
        }
        let spec = crate::read(job).unwrap().0;
        crate::check(&spec).map_err(|it| it.to_string())?;
        Ok(spec.result_paths().collect())
    }

    #[test]
    fn mistakes_are_rejected_with_a_remedy() {
        let volume = json!({"host_path": "/srv", "path": "out/data"});
        let secret = json!({"out/key": {"secret": "key"}});
        for (job, expected) in [
            (json!({"workspace": ""}), "name a directory"),
            (json!({"workspace": ".", "work_dir": "/a"}), "is outside"),
            (json!({"inputs": "b", "work_dir": "../a"}), "is outside"),
            (json!({"results": "/etc"}), "is outside"),
            (json!({"results": "a/../../b"}), "is outside"),
            (json!({"results": "./"}), "whole sandbox"),
            (json!({"results": "*.csv"}), "not expanded"),
            (json!({"results": "out, model"}), "as a list"),
            (json!({"results": "./inputs/b"}), "another name"),
            (json!({"results": "out", "volumes": volume}), "a volume"),
            (json!({"results": "out", "files": secret}), "a secret"),
            (json!({"results": "out", "service": {}}), "batch jobs"),
            (json!({"inputs": "b:any"}), "has to succeed"),
            (json!({"inputs": "../b"}), "is not a job"),
            (json!({"inputs": ["b", "b@lab"]}), "appears twice"),
        ] {
            let text = checked(job).unwrap_err();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn results_lose_their_redundant_parts() {
        let job = json!({"results": ["./out/", "a//b", "inputs.txt"], "work_dir": "src"});
        assert_eq!(checked(job).unwrap(), ["out", "a/b", "inputs.txt"]);
    }
}
