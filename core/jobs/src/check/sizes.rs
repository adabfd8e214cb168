//! Validates the size of a job, and of the strings that are passed to its processes.

use caprock_model::template::Placeholder;

use super::{Problem, problem};
use crate::ids::{Index, JobId};
use crate::spec::prologue::shell_command;
use crate::spec::{Spec, schema};

/// Maximum size of a specification as JSON. Every master keeps it in memory.
const SPEC_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of the specification of a gang times its tasks, which are launched in one step.
const GANG_BYTES_MAX: usize = 4 << 20;
/// The size of an IPv4 address and its port in a JSON array.
const PEER_BYTES: usize = 24;
/// The longest argument or `NAME=VALUE` that Linux passes to a process: `MAX_ARG_STRLEN` with pages
/// of 4 KB, without the final NUL byte.
const STRING_BYTES_MAX: usize = 128 * 1024 - 1;
const REMEDY: &str = "move large values to a file and list it in 'fetch'";

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    let command = shell_command(spec, (JobId::MAX, Index::MAX));
    check_string("command", "it", command.len())?;
    for argument in &spec.args {
        check_string("args", "an argument", argument.text().len())?;
    }
    for (name, value) in &spec.env {
        let subject = format!("the variable '{name}'");
        check_string("env", &subject, name.len() + 1 + value.text().len())?;
    }
    let lists = spec
        .placeholders()
        .filter(|it| matches!(it.1, Placeholder::Gang(_, None)));
    let filled_in = lists.filter(|_| spec.gang).count() * spec.count as usize * PEER_BYTES;
    let size = serde_json::to_vec(spec).map_or(0, |json| json.len()) + filled_in;
    let limit = match spec.gang {
        true => SPEC_BYTES_MAX.min(GANG_BYTES_MAX / spec.count.max(1) as usize),
        false => SPEC_BYTES_MAX,
    };
    if size <= limit {
        return Ok(());
    }
    let json = serde_json::json!(spec);
    let fields = schema::field_names::<Spec>().iter().copied();
    let largest = fields.max_by_key(|name| json[name].to_string().len());
    let scope = match limit < SPEC_BYTES_MAX {
        true => format!(" for a gang of {} tasks", spec.count),
        false => String::new(),
    };
    let text = format!(
        "the job has {size} bytes, more than {limit}{scope}, and this is its largest field: \
         {REMEDY}"
    );
    problem(largest.unwrap_or("command"), text)
}

fn check_string(field: &'static str, subject: &str, bytes: usize) -> Result<(), Problem> {
    if bytes <= STRING_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "{subject} has {bytes} bytes, but Linux cannot pass more than {STRING_BYTES_MAX} to a \
         process: {REMEDY}"
    );
    problem(field, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_limit_of_a_gang_is_explained() {
        let check_job = |gang: bool| {
            let command = "x".repeat(100_000);
            let job =
                serde_json::json!({"name": "a", "command": command, "count": 64, "gang": gang});
            check(&serde_json::from_value(job).unwrap())
        };
        assert!(check_job(false).is_ok());
        let problem = format!("{:?}", check_job(true).unwrap_err());
        assert!(
            problem.contains("65536 for a gang of 64 tasks"),
            "{problem}"
        );
    }
}
