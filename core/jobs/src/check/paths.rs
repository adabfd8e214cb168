//! Validates `work_dir` and `output`.

use std::path::{Path, PathBuf};

use caprock_model::{Confinement, Protection};

use super::{Problem, problem};
use crate::ids::{Index, JobId};
use crate::spec::{Spec, prologue};

/// The message of each failed attempt repeats the path.
const PATH_BYTES_MAX: usize = 1024;
/// Output that is written to these is discarded on purpose, or stays in the task's log.
const DEVICES: [&str; 3] = ["/dev/null", "/dev/stdout", "/dev/stderr"];
/// The directories that each confined task has to itself.
const TEMPORARY: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    for (field, path) in [("work_dir", &spec.work_dir), ("output", &spec.output)] {
        let Some(path) = path else { continue };
        let text = if spec.command.is_empty() {
            "it needs a 'command': write the image's entrypoint there".to_owned()
        } else if path.is_empty() || path.contains(char::is_control) {
            "it is empty or has a control character: write a path".to_owned()
        } else if path.len() > PATH_BYTES_MAX {
            format!("it has more than {PATH_BYTES_MAX} bytes: use a shorter path")
        } else if path.starts_with(['~', '$']) {
            format!("'{path}' is not expanded: write the absolute path")
        } else {
            continue;
        };
        return problem(field, text);
    }
    if let Some((field, path)) = outputs_outside_volumes(spec).find(|_| spec.image.is_some()) {
        let text = format!(
            "'{}' is a path in the container, and would be deleted with it: mount its directory \
             with 'volumes'",
            path.display()
        );
        return problem(field, text);
    }
    let Some(output) = &spec.output else {
        return Ok(());
    };
    if let Err(error) = prologue::output_path(spec, output, (JobId::MIN, Index::MIN))
        && spec.slurm.is_none()
    {
        return problem("output", error.0);
    }
    if output.ends_with('/') {
        let text = format!("'{output}' is a directory: add a file name, such as %j.out");
        return problem("output", text);
    }
    Ok(())
}

/// Checks that a task with this confinement leaves its output behind.
///
/// # Errors
/// The output is in a temporary directory that is deleted with the task.
pub fn check_output_is_kept(spec: &Spec, confinement: Confinement) -> Result<(), Problem> {
    let is_temporary = |path: &Path| TEMPORARY.iter().any(|it| path.starts_with(it));
    let mut outputs = outputs_outside_volumes(spec).filter(|_| confinement.has(Protection::Tmp));
    let Some((field, path)) = outputs.find(|it| is_temporary(&it.1)) else {
        return Ok(());
    };
    let text = format!(
        "'{}' is in the task's own temporary directory, and would be deleted with it: write the \
         output to another directory",
        path.display()
    );
    problem(field, text)
}

/// Returns the absolute paths of output files that are on no volume, with their fields.
fn outputs_outside_volumes(spec: &Spec) -> impl Iterator<Item = (&'static str, PathBuf)> {
    let errors = spec.slurm.as_ref().and_then(|it| it.error.as_ref());
    let files = [("output", spec.output.as_ref()), ("slurm.error", errors)];
    files.into_iter().filter_map(move |(field, file)| {
        let path = Path::new(spec.work_dir.as_deref().unwrap_or_default()).join(file?);
        let mut mounts = spec.volumes.iter().map(|it| &*it.path).chain(DEVICES);
        let is_outside = path.is_absolute() && !mounts.any(|it| path.starts_with(it));
        is_outside.then_some((field, path))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(fields: &Value) -> Spec {
        let mut job = json!({"name": "a", "command": "b", "user": "c"});
        for (name, value) in fields.as_object().unwrap() {
            job[name] = value.clone();
        }
        crate::read(job).unwrap().0
    }

    fn checked(fields: &Value) -> Result<(), String> {
        crate::check(&job(fields)).map_err(|it| it.to_string())
    }

    #[test]
    fn output_in_a_private_temporary_directory_is_rejected() {
        let volume = json!({"host_path": "/srv", "path": "/tmp/out"});
        for (fields, is_lost) in [
            (json!({"output": "/tmp/%j.out"}), true),
            (json!({"work_dir": "/var/tmp/a", "output": "out"}), true),
            (json!({"slurm": {"error": "/dev/shm/%j.err"}}), true),
            (json!({"work_dir": "/tmp", "output": "/home/ann/a"}), false),
            (json!({"output": "/tmpfiles/out"}), false),
            (json!({"output": "tmp/out"}), false),
            (json!({"output": "/tmp/out/%j", "volumes": volume}), false),
        ] {
            let spec = job(&fields);
            let checked = check_output_is_kept(&spec, Confinement::FULL);
            assert_eq!(checked.is_err(), is_lost, "{fields}");
            let shared = Confinement::FULL.without([Protection::Tmp]);
            assert_eq!(check_output_is_kept(&spec, shared), Ok(()));
        }
    }

    #[test]
    fn mistakes_are_rejected_with_a_remedy() {
        for (fields, expected) in [
            (json!({"work_dir": "~/a"}), "write the absolute path"),
            (json!({"work_dir": "/a\nb"}), "control character"),
            (json!({"output": "%q.out"}), "no placeholder '%q'"),
            (json!({"output": "100%"}), "%% for a percent sign"),
            (json!({"output": "logs/"}), "add a file name"),
            (
                json!({"image": "i", "command": "", "work_dir": "/a"}),
                "needs a 'command'",
            ),
            (
                json!({"image": "i", "work_dir": "/a", "output": "b"}),
                "'/a/b' is a path in",
            ),
            (
                json!({"image": "i", "slurm": {"error": "/a/b"}}),
                "'/a/b' is a path in",
            ),
            (json!({"ends_with_rank_0": true}), "add 'gang: true'"),
        ] {
            let text = checked(&fields).unwrap_err();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn output_of_an_image_may_be_on_a_volume_or_in_the_sandbox() {
        let volumes = json!({"host_path": "/srv", "path": "/data"});
        for output in ["/data/logs/%j", "%j.out", "/dev/null"] {
            let fields = json!({"image": "i", "volumes": volumes, "output": output});
            assert_eq!(checked(&fields), Ok(()));
        }
    }
}
