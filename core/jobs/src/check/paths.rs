//! Validates `work_dir` and `output`.

use std::path::Path;

use super::{Problem, problem};
use crate::ids::{Index, JobId};
use crate::spec::{Spec, prologue};

/// The message of each failed attempt repeats the path.
const PATH_BYTES_MAX: usize = 1024;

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
    let path = Path::new(spec.work_dir.as_deref().unwrap_or_default()).join(output);
    let mut mounts = spec.volumes.iter().map(|it| &*it.path).chain(["/dev/null"]);
    if spec.image.is_some() && path.is_absolute() && !mounts.any(|it| path.starts_with(it)) {
        let text = format!(
            "'{}' is a path in the container, and would be deleted with it: mount its directory \
             with 'volumes'",
            path.display()
        );
        return problem("output", text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn checked(fields: &Value) -> Result<(), String> {
        let mut job = json!({"name": "a", "command": "b", "user": "c"});
        for (name, value) in fields.as_object().unwrap() {
            job[name] = value.clone();
        }
        crate::check(&crate::read(job).unwrap().0).map_err(|it| it.to_string())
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
