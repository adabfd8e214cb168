//! What the field `slurm` adds to a task: variables, files, and the rest of its prologue.

use std::convert::Infallible;
use std::fmt::Write;

use caprock_model::Resources;
use caprock_model::exit::PrologueFailure;

use super::pattern::Value::{Shell, Text};
use super::{fail, pattern, report};
use crate::ids::JobId;
use crate::spec::slurm::Slurm;
use crate::spec::{Spec, prologue, shell_word};

/// The text of `srun` and `scontrol`, and its file in the sandbox.
pub const COMMANDS: (&str, &str) = (".slurm-commands", include_str!("slurm/commands.sh"));
/// The secret file in the sandbox that sets the submitter's environment.
pub const ENVIRONMENT: &str = ".slurm-environment";
/// The directory in which `srun` is installed and keeps its state.
const DIRECTORY: &str = r#""$MESOS_SANDBOX"/.slurm"#;
/// In Slurm, each task of an array has a job ID of its own. The factor is odd so that remainders,
/// from which scripts derive ports, also differ between jobs.
const ARRAY_FACTOR: u128 = 1_000_003;
/// What Slurm writes for the index of a job that is not an array.
const NO_INDEX: u128 = 4_294_967_294;
/// A login shell replaces `PATH`. Bash then calls this function, which it imports.
const FALLBACK: &str = r#"BASH_FUNC_command_not_found_handle%%=() { case $1 in srun|scontrol)
exec "$MESOS_SANDBOX/.slurm/bin/$1" "${@:2}";; esac; echo "$0: $1: command not found" >&2
return 127; }"#;

/// A job and the index of one of its tasks.
type Ids = (JobId, u32);

fn job_id(spec: &Spec, (job, index): Ids) -> u128 {
    match spec.is_array() {
        true => u128::from(job.0) * ARRAY_FACTOR + u128::from(index),
        false => job.0.into(),
    }
}

/// Returns the variable with the agent's short name, which `--nodelist` and `--exclude` match.
pub fn node_name(hostname: &str) -> (&'static str, String) {
    let is_address = hostname.chars().all(|c| c.is_ascii_digit() || c == '.');
    let short = hostname.split('.').next().filter(|_| !is_address);
    ("SLURMD_NODENAME", short.unwrap_or(hostname).to_owned())
}

/// Returns the variables that do not depend on the agent's name. `attempt` counts from 1.
pub fn variables(
    (spec, slurm): (&Spec, &Slurm),
    (ids, attempt): (Ids, u32),
    resources: &Resources,
) -> Vec<(&'static str, String)> {
    let amounts = resources.quantities();
    let amount = |name: &str| amounts.get(name).to_f64().ceil();
    let (id, tasks) = (job_id(spec, ids), slurm.ntasks.unwrap_or(1));
    let per_task = (amount("cpus") / f64::from(tasks)).floor().max(1.0);
    let mut all = Vec::new();
    let mut set = |names: &[&'static str], value: &dyn ToString| {
        all.extend(names.iter().map(|name| (*name, value.to_string())));
    };
    set(&["SLURM_JOB_ID"], &id);
    set(&["SLURM_JOB_NAME"], &spec.slurm_name());
    set(&["SLURM_JOB_USER"], &spec.user);
    set(&["SLURM_CLUSTER_NAME"], &"caprock");
    set(&["SLURM_CPUS_PER_TASK"], &per_task);
    let cpus = ["SLURM_CPUS_ON_NODE", "SLURM_JOB_CPUS_PER_NODE"];
    set(&cpus, &amount("cpus"));
    set(&["SLURM_MEM_PER_NODE"], &amount("mem"));
    if spec.gpus > 0 {
        set(&["SLURM_GPUS_ON_NODE"], &spec.gpus);
    }
    if attempt > 1 {
        set(&["SLURM_RESTART_COUNT"], &(attempt - 1));
    }
    if spec.is_array() {
        let index = |position: u32| spec.task_index(crate::ids::Index(position));
        let last = spec.count.saturating_sub(1);
        set(&["SLURM_ARRAY_JOB_ID"], &ids.0);
        set(&["SLURM_ARRAY_TASK_ID"], &ids.1);
        set(&["SLURM_ARRAY_TASK_COUNT"], &spec.count);
        set(&["SLURM_ARRAY_TASK_MIN"], &index(0));
        set(&["SLURM_ARRAY_TASK_MAX"], &index(last));
        let step = index(last.min(1)).abs_diff(index(0)).max(1);
        let span = u64::from(index(last).abs_diff(index(0)));
        let is_regular = span == u64::from(step) * u64::from(last);
        set(
            &["SLURM_ARRAY_TASK_STEP"],
            &if is_regular { step } else { 1 },
        );
    }
    // The rest describes one node, and would keep MPI from using the other agents of a gang.
    if !spec.gang {
        set(&["SLURM_JOBID"], &id);
        set(&["SLURM_JOB_NUM_NODES", "SLURM_NNODES"], &1);
        set(&["SLURM_TASKS_PER_NODE"], &tasks);
        set(&["SLURM_NODEID", "SLURM_PROCID", "SLURM_LOCALID"], &0);
        set(&["SLURM_GTIDS"], &0);
        // Without this variable, training frameworks start one process for each GPU themselves.
        if slurm.ntasks.is_some() || spec.gpus < 2 {
            set(&["SLURM_NTASKS", "SLURM_NPROCS"], &tasks);
        }
    }
    all
}

/// Returns the commands that follow the change of the directory, including the job's own.
pub(super) fn shell_command((spec, slurm): (&Spec, &Slurm), ids: Ids) -> String {
    // Writing to a string cannot fail.
    let mut text = String::from("_path=$PATH; PATH=/usr/bin:/bin:$PATH; ");
    if !spec.gang {
        text += r#"export SLURM_JOB_NODELIST="$SLURMD_NODENAME" "#;
        text += r#"SLURM_NODELIST="$SLURMD_NODENAME" SLURM_TASK_PID=$$; "#;
    }
    text += "export SLURM_JOB_START_TIME=$(date +%s); ";
    if let Some(limit) = spec.time_limit {
        let seconds = limit.0.0 / 1000;
        let _ = write!(
            text,
            "export SLURM_JOB_END_TIME=$((SLURM_JOB_START_TIME + {seconds})); "
        );
    }
    if spec.gpus > 0 {
        let last = spec.gpus - 1;
        let devices = format!("${{CUDA_VISIBLE_DEVICES:-$(seq -s, 0 {last})}}");
        let _ = write!(text, r#"export SLURM_JOB_GPUS="{devices}"; "#);
    }
    // Unlike other shells, Bash passes on the functions that the submitter has exported.
    let _ = write!(
        text,
        "_env=$(command -v env); _shell=$(command -v bash) || _shell=/bin/sh; \
         _bin={DIRECTORY}/bin; \
         mkdir -p \"$_bin\" && {{ echo \"#!$_shell\"; cat \"$MESOS_SANDBOX\"/{}; }} \
         >\"$_bin/srun\" && chmod +x \"$_bin/srun\" && ln -sf srun \"$_bin/scontrol\" || exit; ",
        COMMANDS.0
    );
    if let Some(umask) = &slurm.umask {
        let _ = write!(text, "umask {}; ", shell_word(umask));
    }
    text += &redirections((spec, slurm), ids);
    let _ = write!(text, "PATH=$_path; set -- {}; ", shell_word(FALLBACK));
    if slurm.stored_environment.is_some() {
        let _ = write!(text, r#". "$MESOS_SANDBOX"/{ENVIRONMENT}; "#);
        text += r#"command -p mkdir -p "${TMPDIR:-/tmp}" 2>/dev/null; "#;
        text += r#"[ -w "${TMPDIR:-/tmp}" ] || TMPDIR=/tmp; "#;
    }
    let command = shell_word(&spec.command);
    text + &format!(r#"PATH="$_bin:$PATH"; exec "$_env" -- "$@" "$_shell" -c {command}"#)
}

/// Opens the files of the script. The log of the task names them.
fn redirections((spec, slurm): (&Spec, &Slurm), ids: Ids) -> String {
    let choose = |pattern: &str| {
        let base = prologue::base_of(spec, pattern);
        format!("set -- {base}{}; ", path(spec, pattern, ids))
    };
    // The ranks of a gang and the instances of a service would erase each other's lines.
    let appends = slurm.append || spec.gang || spec.service.is_some();
    let open = |pattern: &str| {
        let create = r#"mkdir -p "${1%/*}/" 2>/dev/null; "#;
        choose(pattern) + create + &prologue::open(if appends { ">>" } else { ">" })
    };
    let mut text = String::new();
    if let Some(input) = &slurm.input {
        let error = fail(PrologueFailure::Input, "cannot open the input %s");
        let check = format!(r#"true <"$1" || {{ {error}}}; exec <"$1"; "#);
        text += &(choose(input) + &check);
    }
    if let Some(output) = &spec.output {
        text += &(open(output) + &report(prologue::OUTPUT_NOTE, 1) + r#"exec >>"$1"; "#);
    }
    match (&slurm.error, &spec.output) {
        (Some(error), _) => text += &open(error),
        (None, Some(_)) => {}
        (None, None) => return text,
    }
    text + &report(prologue::ERROR_NOTE, 2) + r#"exec 2>>"$1"; "#
}

/// Fills in a file name pattern of Slurm, and returns one word of the shell. As in Slurm, an
/// unknown placeholder stays as it is, and a backslash turns all of them off.
fn path(spec: &Spec, pattern: &str, ids: Ids) -> String {
    if pattern.contains('\\') {
        return shell_word(&pattern.replace('\\', ""));
    }
    let index = spec.is_array().then_some(u128::from(ids.1));
    let Ok(word) = pattern::fill::<Infallible>(pattern, |it| {
        Ok(match it.letter {
            Some('j' | 'J' | 'S') => Text(it.pad(job_id(spec, ids))),
            Some('A') => Text(it.pad(ids.0.0)),
            Some('a' | 't') if spec.gang => Text(it.pad(ids.1)),
            Some('a') => Text(it.pad(index.unwrap_or(NO_INDEX))),
            Some('b') => Text(it.pad(index.unwrap_or(NO_INDEX) % 10)),
            Some('n' | 't') => Text(it.pad(0_u8)),
            Some('s') => Text("batch".to_owned()),
            Some('x') => Text(spec.slurm_name().to_owned()),
            Some('u') => Text(spec.user.clone()),
            Some('%') => Text("%".to_owned()),
            Some('N') => Shell(r#""$SLURMD_NODENAME""#.to_owned()),
            Some('r') => Shell(format!(
                r#""$(printf %0{}d "${{SLURM_RESTART_COUNT:-0}}")""#,
                it.width()
            )),
            _ => Text(it.to_string()),
        })
    });
    word
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::IndexSet;

    fn script(array: Option<&str>) -> Spec {
        let mut spec = Spec::new("fit-v2", "true");
        spec.user = "www".to_owned();
        spec.slurm = Some(Slurm {
            job_name: Some("fit.v2".to_owned()),
            ..Slurm::default()
        });
        if let Some(indexes) = array {
            spec.set_array(IndexSet::parse(indexes).unwrap());
        }
        spec
    }

    #[test]
    fn patterns_have_their_meanings_from_slurm() {
        for (array, pattern, expected) in [
            (None, "%x-%j.%J.%A", "fit.v2-17.17.17"),
            (None, "%a", "4294967294"),
            (None, "/%u/%4j.%s.%n.%2t", "/www/0017.batch.0.00"),
            (None, "5%%j %3q %", "'5%j %3q %'"),
            (None, r"\%j", "'%j'"),
            (None, "a.%N.b", r#"a."$SLURMD_NODENAME".b"#),
            (Some("13"), "%A_%3a.%b.%j", "17_013.3.17000064"),
        ] {
            assert_eq!(path(&script(array), pattern, (JobId(17), 13)), expected);
        }
    }

    #[test]
    fn variables_describe_the_array_and_the_resources_that_the_task_got() {
        let resources = Resources::parse("cpus:8;mem:4096", "*").unwrap();
        for (array, name, expected) in [
            ("5-11:2", "SLURM_ARRAY_TASK_STEP", "2"),
            ("5,7,20", "SLURM_ARRAY_TASK_STEP", "1"),
            ("5,7,20", "SLURM_ARRAY_TASK_MIN", "5"),
            ("5,7,20", "SLURM_ARRAY_TASK_MAX", "20"),
            ("7", "SLURM_ARRAY_TASK_COUNT", "1"),
            ("7", "SLURM_JOB_ID", "2000013"),
            ("7", "SLURM_CPUS_ON_NODE", "8"),
            ("7", "SLURM_RESTART_COUNT", "1"),
        ] {
            let spec = script(Some(array));
            let job = (&spec, spec.slurm.as_ref().unwrap());
            let all = variables(job, ((JobId(2), 7), 2), &resources);
            assert!(all.contains(&(name, expected.to_owned())), "{name} {all:?}");
        }
    }
}
