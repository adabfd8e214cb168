//! Scripts as users write them become the right job, or are refused with every cause.

use serde_json::{Value, json};

use super::*;

fn submitter() -> Submitter {
    let variables = [
        ("PATH", "/venv/bin"),
        ("SEED", "7"),
        ("PWD", "/project"),
        ("CAPROCK_SECRET", "sesame"),
        ("SLURM_ARRAY_TASK_ID", "3"),
        ("CUDA_VISIBLE_DEVICES", "2"),
    ];
    Submitter {
        variables: variables
            .map(|it| (it.0.to_owned(), it.1.to_owned()))
            .into(),
        directory: "/project".to_owned(),
        host: "login".to_owned(),
        umask: 0o002,
        ..Submitter::default()
    }
}

/// Returns the job and the warnings for a file, or `None` if it is a job file.
fn submit(name: &str, text: &str, flags: &FieldFlags) -> anyhow::Result<Option<(Value, String)>> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join(name);
    std::fs::write(&path, text)?;
    let Some(script) = Script::read(&[path, "it's".into(), "".into()])? else {
        return Ok(None);
    };
    let check = |spec: &mut Spec| {
        "www".clone_into(&mut spec.user);
        Ok(caprock_jobs::check(spec)?)
    };
    let (spec, _, warnings) = script.job(&submitter(), flags, check)?;
    Ok(Some((json!(spec), warnings.join("\n"))))
}

fn with_header(header: &str) -> anyhow::Result<(Value, String)> {
    let text = format!("#!/bin/sh\n{header}\ntrue\n");
    submit("a.sh", &text, &FieldFlags::default())?.context("not a script")
}

#[test]
fn script_from_windows_runs_with_its_interpreter_and_arguments() {
    let text = "\u{feff}#! /usr/bin/env  python3 \r\n#SBATCH -c 2\r\n";
    let (job, _) = submit("my fit", text, &FieldFlags::default())
        .unwrap()
        .unwrap();
    let command = r#"exec /usr/bin/env python3 "$MESOS_SANDBOX"/'script/my fit' 'it'\''s' ''"#;
    assert_eq!(job["command"], command);
    let copy = "#! /usr/bin/env  python3 \n#SBATCH -c 2\n";
    assert_eq!(job["files"]["script/my fit"], copy);
    assert_eq!(
        (&job["work_dir"], &job["cpus"]),
        (&json!("/project"), &json!(2.0))
    );
}

#[test]
fn last_directive_about_requeueing_applies() {
    let (job, warnings) = with_header("#SBATCH --no-requeue").unwrap();
    assert_eq!(job["slurm"]["no_requeue"], true);
    assert!(!warnings.contains("requeue"), "{warnings}");
    let (job, _) = with_header("#SBATCH --no-requeue --requeue").unwrap();
    assert!(job["slurm"]["no_requeue"].is_null());
}

#[test]
fn job_files_are_not_mistaken_for_scripts() {
    let flags = FieldFlags::default();
    for (name, text) in [
        ("web", "#!/usr/bin/env -S caprock job submit\nname: a"),
        ("web.yaml", "#! a comment\nname: a"),
        ("web.job", "name: a"),
    ] {
        assert!(submit(name, text, &flags).unwrap().is_none(), "{name}");
    }
    let error = submit("a.sh", "\n#!/bin/sh", &flags)
        .unwrap_err()
        .to_string();
    assert!(error.contains("must begin with its interpreter"), "{error}");
}

#[test]
#[rustfmt::skip]
fn directives_set_the_fields_of_the_job() {
    let limit = |text| json!(caprock_jobs::spec::Span::parse(text).unwrap());
    for (options, field, expected) in [
        ("", "/cpus", json!(1.0)),
        ("", "/mem", json!(1024.0)),
        ("", "/slurm/umask", json!("0002")),
        ("", "/slurm/job_name", json!("a.sh")),
        ("-J fit.v2  # the name", "/name", json!("fit-v2")),
        ("--job fit.v2", "/slurm/job_name", json!("fit.v2")),
        ("-J2024", "/name", json!("job-2024")),
        ("--output=\"my logs/%J\"", "/output", json!("my logs/%J")),
        (r"--out=a\ b\#c#d", "/output", json!("a b#c")),
        ("-o none", "/output", json!("/dev/null")),
        ("-e %x.err", "/slurm/error", json!("%x.err")),
        ("--open-mode=append", "/slurm/append", json!(true)),
        ("-D/srv", "/work_dir", json!("/srv")),
        ("--workdir=./run", "/work_dir", json!("/project/run")),
        ("--mem 2G -N 1-4", "/mem", json!(2048.0)),
        ("--mem=1g --mem=1500kb", "/mem", json!(2.0)),
        ("--mem=0", "/slurm/all_memory", json!(true)),
        ("--mem-per-cpu=100 -c 4 -n 2", "/mem", json!(800.0)),
        ("--mem-per-gpu=1G -G 2", "/mem", json!(2048.0)),
        ("--tasks-per-node=3 -c2", "/cpus", json!(6.0)),
        ("-n 2 --ntasks-per-node=8", "/slurm/ntasks", json!(2)),
        ("-N 2 -n 1", "/cpus", json!(1.0)),
        ("-On8", "/cpus", json!(1.0)),
        ("--cpus-per-gpu=3 --gres=gpu:2", "/cpus", json!(6.0)),
        ("--gres=gpu", "/gpus", json!(1)),
        ("--gres=gpu:a100", "/gpus", json!(1)),
        ("--gres=gpu:1g.10gb:2", "/constraints", json!(["* == 1g.10gb"])),
        ("--gpus-per-task=2 -n 3", "/gpus", json!(6)),
        ("--gpus-per-task=2 -G 4", "/slurm/ntasks", json!(2)),
        ("--tres-per-task=cpu=2,gres/gpu=1", "/gpus", json!(1)),
        ("--exclusive", "/slurm/all_memory", json!(true)),
        ("--exclusive --mem=1G", "/slurm/all_memory", Value::Null),
        ("-C 'a|b&[c|d]'", "/constraints", json!(["* == a, b", "* == c, d"])),
        ("-C (a&b)|c", "/constraints", json!(["* == a, c", "* == b, c"])),
        ("-x n[09-10]", "/constraints", json!(["hostname != n09, n09.*, n10, n10.*"])),
        ("-w db", "/constraints", json!(["hostname == db, db.*"])),
        ("--array=1-9:2%2", "/count", json!(5)),
        ("--array=0-9%2", "/max_running", json!(2)),
        ("-a 4", "/output", json!("caprock-%A_%a.out")),
        ("-d afterok:3:4,afternotok:5,6", "/after", json!(["3", "4", "5:failed", "6:any"])),
        ("-d singleton", "/slurm/singleton", json!(true)),
        ("--signal=B:USR1@60 -t 5", "/slurm/signal", json!("B:USR1@60")),
        ("-t 90", "/time_limit", limit("90m")),
        ("-t 10:30", "/time_limit", limit("10m30s")),
        ("-t 1:10:00", "/time_limit", limit("70m")),
        ("-t 1-12", "/time_limit", limit("36h")),
        ("-p long --partition=", "/env/SLURM_JOB_PARTITION", Value::Null),
        ("-t 0", "/time_limit", Value::Null),
    ] {
        let (job, warnings) = with_header(&format!("#SBATCH {options}")).expect(options);
        let value = job.pointer(field).unwrap_or(&Value::Null);
        assert_eq!((value, &*warnings), (&expected, ""), "{options}");
    }
}

#[test]
fn export_selects_variables_and_keeps_the_submitters_values_private() {
    let all = json!({"PATH": "/venv/bin", "SEED": "7", "SLURM_SUBMIT_HOST": "login"});
    let only = |name: &str, value: &str| json!({name: value, "SLURM_SUBMIT_HOST": "login"});
    for (options, private, seed) in [
        ("", all.clone(), Value::Null),
        ("--export=SEED=1,ALL", all, Value::Null),
        ("--export=all,SEED=1", only("PATH", "/venv/bin"), json!("1")),
        ("--export=NONE", Value::Null, Value::Null),
        ("--export=SEED,UNSET", only("SEED", "7"), Value::Null),
        ("--export='\"SEED=1,2\"'", Value::Null, json!("1,2")),
    ] {
        let (job, _) = with_header(&format!("#SBATCH {options}")).unwrap();
        let found = (&job["slurm"]["environment"], &job["env"]["SEED"]);
        assert_eq!(found, (&private, &seed), "{options}");
    }
}

#[test]
fn credentials_reach_a_shared_account_only_if_they_are_named() {
    let (own, other, shop) = ((None, "ann"), (None, "www"), (Some("shop"), "ann"));
    for (options, variable, (team, user), expected) in [
        ("", None, own, Some("sesame")),
        ("", None, other, None),
        ("", None, shop, None),
        ("--export=ALL", None, shop, None),
        ("--export=HF_TOKEN=x,ALL", None, shop, None),
        ("--export=ALL,HF_TOKEN", None, shop, Some("sesame")),
        ("--export=HF_TOKEN,ALL", None, shop, Some("sesame")),
        ("", Some("PATH,HF_TOKEN=sesame"), shop, Some("sesame")),
    ] {
        let mut submitter = submitter();
        let variables = [("HF_TOKEN", "sesame")].into_iter();
        let variables = variables.chain(variable.map(|it| ("SBATCH_EXPORT", it)));
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        submitter.variables.extend(variables);
        let script = Script {
            path: "a.sh".into(),
            text: format!("#!/bin/sh\n#SBATCH {options}\n"),
            arguments: Vec::new(),
        };
        let job = script.job(&submitter, &FieldFlags::default(), |_| Ok(()));
        let (mut spec, credentials, _) = job.unwrap();
        user.clone_into(&mut spec.user);
        let warning = credentials.give_if_private(&mut spec, team, "ann");
        let job = json!(spec);
        let environment = &job["slurm"]["environment"];
        assert_eq!(
            environment["HF_TOKEN"].as_str(),
            expected,
            "{options} {user}"
        );
        assert_eq!(environment["PATH"], "/venv/bin");
        assert!(!job["env"].to_string().contains("sesame"), "{job}");
        let is_reported = warning.is_some_and(|it| it.ends_with("--export=ALL,HF_TOKEN"));
        assert_eq!(is_reported, expected.is_none(), "{options} {user}");
    }
}

#[test]
fn all_directives_that_would_change_the_result_are_refused_with_their_lines() {
    let cases = [
        ("-N 2", "a script runs on one node"),
        ("--hold", "cannot be held back"),
        ("--deadline=2020-01-01", "limit the run with --time"),
        ("-d after:3", "write afterany"),
        ("-d afterok:$FIRST", "pass --after"),
        ("--time=soon", "'soon' is not"),
        ("-c $CPUS", "variables are not expanded"),
        ("--mem = 4G", "'=' is not a size"),
        ("--node=1", "--node is ambiguous"),
        ("--memory 4G", "--memory is not an option"),
        ("--job-name", "needs a value"),
        ("–mem=1G", "two plain hyphens"),
        ("-J 'fit", "not closed"),
        ("-o ~/out", "write the absolute path"),
        ("--gres=gpu:a:1,gpu:b:1", "cannot mix"),
        ("hetjob", "heterogeneous"),
    ];
    let header = cases.map(|it| format!("#SBATCH {}", it.0)).join("\n");
    let error = with_header(&header).unwrap_err().to_string();
    for (number, (_, cause)) in (2..).zip(cases) {
        let place = format!("a.sh:{number}: ");
        let is_named = |line: &str| line.contains(&place) && line.contains(cause);
        assert!(error.lines().any(is_named), "{cause}: {error}");
    }
}

#[test]
fn directives_of_other_schedulers_are_refused_unless_the_script_also_has_slurms() {
    for line in ["#PBS -J 1-3", "#BSUB\t-n 4", "#$ -t 1-3"] {
        let error = with_header(line).unwrap_err().to_string();
        assert!(error.contains(":2: #PBS, #BSUB and #$ lines"), "{error}");
        let (job, warnings) = with_header(&format!("{line}\n#SBATCH -a 1-3")).unwrap();
        assert_eq!(job["count"], 3);
        assert!(warnings.contains("only #SBATCH lines apply"), "{warnings}");
    }
    assert_eq!(with_header("#PBS is not used\n#$Id: 7$").unwrap().1, "");
}

#[test]
fn script_states_its_memory_in_one_way_which_a_variable_may_override() {
    let error = with_header("#SBATCH --mem=1G --mem-per-cpu=2G").unwrap_err();
    assert!(error.to_string().contains("keep one"), "{error}");
    let variables = BTreeMap::from([("SBATCH_MEM_PER_NODE".to_owned(), "3G".to_owned())]);
    let mut spec = Spec::new("a", "true");
    let script = ("a.sh", "#SBATCH --mem-per-cpu=2G");
    let found = Directives::apply(script, &variables, (&mut spec, &Overrides::default()));
    assert_eq!([found.refusals, found.warnings].concat(), [""; 0]);
    assert_eq!(json!(spec)["mem"], 3072.0);
}

#[test]
fn several_nodes_are_recognized_in_every_form() {
    for options in ["-n 8 --ntasks-per-node=4", "-w a,b", "-G 8 --gres=gpu:4"] {
        let error = with_header(&format!("#SBATCH {options}")).unwrap_err();
        assert!(error.to_string().contains("one node"), "{options}");
    }
}

#[test]
fn hints_cause_one_warning_and_misplaced_directives_their_own() {
    let header =
        "#SBATCH -p long -A lab --nice\n#SBATCH --mail-user=\n #SBATCH -c 2\ndate\n#SBATCH -c 4";
    let (job, warnings) = with_header(header).unwrap();
    for part in [
        "no effect in Caprock: --account, --nice, --mail-user",
        ":4: #SBATCH after spaces",
        ":6: #SBATCH after the first command",
    ] {
        assert!(warnings.contains(part), "{warnings}");
    }
    assert_eq!((warnings.lines().count(), &job["cpus"]), (3, &json!(1.0)));
}

#[test]
fn memory_for_each_cpu_follows_the_flag() {
    let flags = FieldFlags {
        cpus: Some(4.0),
        ..FieldFlags::default()
    };
    let text = "#!/bin/sh\n#SBATCH --mem-per-cpu=100 -c 2";
    let (job, _) = submit("a.sh", text, &flags).unwrap().unwrap();
    assert_eq!(job["mem"], 400.0);
    assert_eq!(job["env"]["SLURM_CPUS_PER_TASK"], Value::Null);
}

#[test]
fn words_after_a_script_are_its_arguments_unlike_those_after_a_job_file() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("a.sh"), "#!/bin/sh").unwrap();
    std::fs::write(directory.path().join("a.yaml"), "name: a").unwrap();
    let words = |line: &str| -> Vec<std::ffi::OsString> {
        let line = line.replace("DIR", directory.path().to_str().unwrap());
        line.split(' ').map(Into::into).collect()
    };
    for (line, expected) in [
        (
            "submit -o json --gang DIR/a.sh --count 5",
            "a.sh -- --count 5",
        ),
        ("plan --name DIR/a.sh DIR/a.sh -h", "a.sh -- -h"),
        ("submit DIR/a.sh -- --count 5", "a.sh -- --count 5"),
        ("submit DIR/a.yaml --count 5", "a.yaml --count 5"),
    ] {
        let all = words(&format!("caprock job {line}"));
        let separated = arguments::separate(&crate::cli::command(), all);
        assert!(
            separated.ends_with(&words(&format!("DIR/{expected}"))),
            "{line}"
        );
    }
}
