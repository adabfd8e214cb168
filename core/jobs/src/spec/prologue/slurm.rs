//! What the field `slurm` adds to a task: variables, files, and the rest of its prologue.

use std::convert::Infallible;
use std::fmt::Write;

use caprock_model::job_task::slurm::PROLOGUE;
use caprock_model::{Resources, shell};

use super::pattern::Value::{Shell, Text};
use super::{SANDBOX, pattern};
use crate::ids::JobId;
use crate::spec::slurm::Slurm;
use crate::spec::{Spec, prologue};

/// In Slurm, each task of an array has a job ID of its own. The factor is odd so that remainders,
/// from which scripts derive ports, also differ between jobs.
const ARRAY_FACTOR: u128 = 1_000_003;
/// What Slurm writes for the index of a job that is not an array.
const NO_INDEX: u128 = 4_294_967_294;
/// Programs store job IDs in 31 bits. Those of arrays wrap around within the upper half of that
/// range, far from the IDs of other jobs.
const HALF_RANGE: u128 = 1 << 30;

/// A job and the index of one of its tasks.
type Ids = (JobId, u32);

fn job_id(spec: &Spec, (job, index): Ids) -> u128 {
    let of_task = u128::from(job.0) * ARRAY_FACTOR + u128::from(index);
    match spec.is_array() {
        true => of_task.min(HALF_RANGE + of_task % HALF_RANGE),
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
        set(&["SLURM_GPUS_ON_NODE"], &amount("gpus"));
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
        if slurm.ntasks.is_some() || amount("gpus") < 2.0 {
            set(&["SLURM_NTASKS", "SLURM_NPROCS"], &tasks);
        }
    }
    all
}

/// Returns the commands that follow the change of the directory, including the job's own. They use
/// the variables and functions that [`PROLOGUE`] defines.
pub(super) fn shell_command((spec, slurm): (&Spec, &Slurm), ids: Ids) -> String {
    // Writing to a string cannot fail.
    let mut text = format!(". {SANDBOX}{PROLOGUE}; ");
    if let Some(limit) = spec.time_limit {
        let _ = write!(text, "_limit={}; ", limit.0.0 / 1000);
    }
    if slurm.all_cpus && !spec.env.contains_key("SLURM_CPUS_PER_TASK") {
        let asked = spec.cpus / f64::from(slurm.ntasks.unwrap_or(1));
        let _ = write!(text, "_step_cpus={}; ", asked.floor().max(1.0));
    }
    if slurm.stored_environment.is_some() {
        text += "_inherits=1; ";
    }
    // The ranks of a gang and the instances of a service would erase each other's lines.
    if slurm.append || spec.gang || spec.service.is_some() {
        text += "_appends=1; ";
    }
    if let Some(umask) = &slurm.umask {
        let _ = write!(text, "umask {}; ", shell::word(umask));
    }
    for (function, pattern) in [
        ("_input", &slurm.input),
        ("_output", &spec.output),
        ("_error", &slurm.error),
    ] {
        if let Some(pattern) = pattern {
            let base = prologue::base_of(spec, pattern);
            let _ = write!(text, "{function} {base}{}; ", path(spec, pattern, ids));
        }
    }
    if spec.output.is_some() && slurm.error.is_none() {
        text += "_error; ";
    }
    text + "_run " + &shell::word(&spec.command)
}

/// Fills in a file name pattern of Slurm, and returns one word of the shell. As in Slurm, an
/// unknown placeholder stays as it is, and a backslash turns all of them off.
fn path(spec: &Spec, pattern: &str, ids: Ids) -> String {
    if pattern.contains('\\') {
        return shell::word(&pattern.replace('\\', ""));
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
    fn job_ids_of_arrays_are_distinct_and_fit_into_31_bits() {
        let (spec, mut seen) = (script(Some("0-9")), std::collections::BTreeSet::new());
        for ids in (1..9000).flat_map(|job| [(JobId(job), 0), (JobId(job), 9)]) {
            let id = job_id(&spec, ids);
            assert!(i32::try_from(id).is_ok() && seen.insert(id), "{ids:?}");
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
