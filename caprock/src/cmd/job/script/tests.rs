//! Scripts as users write them become the right job, or are refused with the cause.

use caprock_jobs::spec::Span;
use serde_json::{Value, json};

use super::*;

/// Returns the job and the warnings for a file, or `None` if it is a job file.
fn submit(name: &str, text: &str) -> anyhow::Result<Option<(Value, String)>> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join(name);
    std::fs::write(&path, text)?;
    let Some(script) = Script::read(&[path, "it's".into(), "".into()])? else {
        return Ok(None);
    };
    let mut spec = Spec::new("a", "");
    let mut warnings = script.fill_in(&mut spec, None)?;
    warnings.extend(script.add_slurm_variables(&mut spec)?);
    Ok(Some((json!(spec), warnings.join("\n"))))
}

fn with_header(header: &str) -> anyhow::Result<(Value, String)> {
    submit("a.sh", &format!("#!/bin/sh\n{header}\ntrue\n"))?.context("not a script")
}

#[test]
fn script_from_windows_runs_with_its_interpreter_and_arguments() {
    let text = "\u{feff}#! /usr/bin/env  python3 \r\nprint(1)\r\n";
    let (job, _) = submit("my fit", text).unwrap().unwrap();
    let command = r#"exec /usr/bin/env python3 "$MESOS_SANDBOX"/'script/my fit' 'it'\''s' ''"#;
    assert_eq!(job["command"], command);
    assert_eq!(
        job["files"]["script/my fit"],
        "#! /usr/bin/env  python3 \nprint(1)\n"
    );
    assert_eq!(job["work_dir"], json!(std::env::current_dir().unwrap()));
}

#[test]
fn job_files_are_not_mistaken_for_scripts() {
    for (name, text) in [
        ("web", "#!/usr/bin/env -S caprock job submit\nname: a"),
        ("web.yaml", "#! a comment\nname: a"),
        ("web.job", "name: a"),
    ] {
        assert!(submit(name, text).unwrap().is_none(), "{name}");
    }
    let error = submit("a.sh", "\n#!/bin/sh").unwrap_err().to_string();
    assert!(error.contains("must begin with its interpreter"), "{error}");
}

#[test]
fn directives_set_the_fields_of_the_job() {
    let limit = |text| json!(Span::parse(text).unwrap());
    for (options, field, expected) in [
        ("-J fit.v2  # the name", "name", json!("fit-v2")),
        ("--output=\"my logs/%j\"", "output", json!("my logs/%j")),
        ("-D/srv", "work_dir", json!("/srv")),
        ("--mem 2G -N 1", "mem", json!(2048.0)),
        ("--mem-per-cpu=100 -c 4", "mem", json!(400.0)),
        ("--gres=gpu:2", "gpus", json!(2)),
        ("--array=0-9%2", "count", json!(10)),
        ("--array=0-9%2", "max_running", json!(2)),
        ("-t 90", "time_limit", limit("90m")),
        ("-t 10:30", "time_limit", limit("10m30s")),
        ("-t 1:10:00", "time_limit", limit("70m")),
        ("-t 1-12", "time_limit", limit("36h")),
        ("-t 0", "time_limit", Value::Null),
    ] {
        let (job, warnings) = with_header(&format!("#SBATCH {options}")).unwrap();
        assert_eq!((&job[field], &*warnings), (&expected, ""), "{options}");
    }
}

#[test]
fn directive_that_would_change_the_result_is_refused_with_its_line() {
    for (options, cause) in [
        ("--array=1-10", "indexes count from 0"),
        ("-n 8", "pass --gang"),
        ("--exclusive", "--exclusive: it is not supported"),
        ("-d afterok:3", "pass --after"),
        ("--export=ALL", "pass --env"),
        ("--time=soon", "'soon' is not"),
        ("–mem=1G", "is not an option"),
        ("-J 'fit", "not closed"),
    ] {
        let error = format!(
            "{:#}",
            with_header(&format!("#SBATCH {options}")).unwrap_err()
        );
        assert!(
            error.contains("a.sh:2: ") && error.contains(cause),
            "{error}"
        );
    }
}

#[test]
fn ignored_directives_and_missing_variables_cause_warnings() {
    let header =
        "#SBATCH -p long\necho ${SLURM_JOB_ID} $SLURM_NODELIST\n#SBATCH -c 4\n# srun a\nsrun b";
    let (job, warnings) = with_header(header).unwrap();
    for part in [
        ":2: --partition is ignored",
        ":4: #SBATCH after",
        ":6: there is no srun",
        "not set SLURM_NODELIST",
    ] {
        assert!(warnings.contains(part), "{warnings}");
    }
    let command = job["command"].as_str().unwrap();
    assert!(command.starts_with("export SLURM_JOB_ID=$CAPROCK_JOB_ID; exec"));
    assert_eq!(job["cpus"], 0.1);
}

#[test]
fn memory_for_each_cpu_follows_the_flag() {
    let mut spec = Spec::new("a", "");
    directives::apply("#SBATCH --mem-per-cpu=100 -c 2", &mut spec, Some(4.0)).unwrap();
    assert_eq!(json!(spec)["mem"], 400.0);
}

#[test]
fn job_id_of_a_task_in_an_array_is_a_number() {
    let (job, _) = with_header("#SBATCH --array=0-9\necho $SLURM_JOB_ID").unwrap();
    let (exports, _) = job["command"].as_str().unwrap().split_once("exec").unwrap();
    let output = std::process::Command::new("sh")
        .args(["-c", &format!("{exports} echo $SLURM_JOB_ID")])
        .envs([("CAPROCK_JOB_ID", "2"), ("CAPROCK_JOB_INDEX", "7")])
        .output();
    assert_eq!(output.unwrap().stdout, b"2000013\n");
}
