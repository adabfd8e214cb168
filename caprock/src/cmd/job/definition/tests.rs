//! Every flag that describes a job either changes the job or is refused.

use std::cell::RefCell;

use clap::{Args, Command, CommandFactory, FromArgMatches};
use serde_json::json;

use super::*;
use crate::cli::{Cli, JobCommand};

/// For each flag, a value and the flags that make it valid.
#[rustfmt::skip]
const SAMPLES: &[(&str, &str, &str)] = &[
    ("name", "other", ""), ("image", "shop:2", ""), ("user", "ann", ""), ("cpus", "3", ""),
    ("mem", "1GB", ""), ("disk", "1GB", ""), ("gpus", "1", ""), ("ports", "2", ""),
    ("count", "5", ""), ("retries", "2", ""), ("backoff", "7s", ""), ("time-limit", "1h", ""),
    ("duration", "1h", ""), ("after", "b", ""), ("schedule", "@hourly", ""),
    ("time-zone", "Europe/Berlin", "--schedule @daily"), ("overlap", "", "--schedule @daily"),
    ("env", "A=2", ""), ("secret-env", "B=key", ""), ("role", "data", ""), ("fetch", "/b", ""),
    ("priority", "3", ""), ("gang", "", ""), ("preemptible", "", ""), ("max-running", "1", ""),
    ("constraint", "zone==a", ""), ("label", "a=2", ""), ("service", "", ""),
    ("health-http", "/up", "--service --ports 1"), ("health-tcp", "", "--service --ports 1"),
    ("health-command", "up", "--service"), ("warn-before", "10s", ""),
    ("chdir", "/srv", ""), ("output-file", "%j.out", ""), ("ends-with-rank-0", "", "--gang"),
    ("array", "3-5", ""), ("command", "other", ""), ("var", "v=2", ""), ("var-file", "values", ""),
    ("env-file", "dotenv", ""), ("workspace", ".", ""), ("result", "out", ""),
    ("input-from", "b", ""), ("values", "x,y", ""), ("max-failures", "2", ""),
    ("values-file", "lines", ""),
];

const BATCH: &str = "name: a\ncommand: x\n";
#[rustfmt::skip]
const FILES: &[(&str, &str)] = &[
    ("batch", BATCH),
    ("full", "name: a\nimage: shop:1\nuser: bob\ncpus: 2\nenv: {A: 1, C: 1}\nlabels: {a: 1}
after: c\nfetch: /a\nconstraints: rack==a\nrole: web\ncount: 2\ntime_limit: 1m"),
    ("service", "name: a\ncommand: x\nnamed_ports: {web: auto, admin: auto}
service: {parallel: 2, keep_count: true, health: {http: /, interval: 3s}}"),
    ("schedule", "name: a\ncommand: x\nschedule: '@weekly'\ntime_zone: Asia/Tokyo"),
    ("variables", "variables: {v: 1}\nname: a\ncommand: echo ${{ var.v }}"),
    ("two", "[{name: a, command: x}, {name: c, command: x}]"),
    ("project", "name: a\ncommand: x\nworkspace: src"),
    ("script", "#!/bin/sh\n#SBATCH --chdir=deep\ntrue"),
    ("values", "v: 3"),
    ("dotenv", "export A='a b'\nB=$PATH\nD=file"),
    ("empty", "\n"),
    ("lines", "\u{feff}a, b.csv\r\n\r\n 0.10 \r-1\n#2"),
];

struct Files {
    directory: tempfile::TempDir,
    /// Building the parser takes far longer than using it.
    parser: RefCell<Command>,
}

impl Files {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let parser = RefCell::new(Cli::command());
        Self { directory, parser }
    }

    fn words(&self, line: &str) -> Vec<String> {
        let word = |word: &str| match FILES.iter().any(|(name, _)| *name == word) {
            true => self.directory.path().join(word).display().to_string(),
            false => word.to_owned(),
        };
        line.split_whitespace().map(word).collect()
    }

    /// Returns the jobs that a command line would send.
    fn jobs(&self, line: &str) -> anyhow::Result<Vec<Spec>> {
        let words = self.words(&format!("caprock job {line}"));
        let matches = self.parser.borrow_mut().try_get_matches_from_mut(words)?;
        let cli = Cli::from_arg_matches(&matches)?;
        let crate::cli::Command::Job(job) = cli.command else {
            bail!("not a job command");
        };
        match job.command {
            JobCommand::Submit(flags) => Ok(read(&flags.definition)?.0),
            JobCommand::Plan(flags) => Ok(read(&flags.definition)?.0),
            _ => bail!("another job command"),
        }
    }
}

#[test]
fn every_flag_changes_the_job_or_is_refused() {
    let (files, root) = (Files::new(), Cli::command());
    let definition = DefinitionFlags::augment_args(Command::new("job"));
    let sources = ["--command x", "batch", "full", "service", "schedule"];
    let sources = sources
        .into_iter()
        .chain(["variables", "two", "batch full"]);
    let flags = definition.get_arguments().filter_map(clap::Arg::get_long);
    // None of these sources is a script. The tests of scripts check the effect of --export.
    for flag in flags.filter(|flag| *flag != "export") {
        let sample = SAMPLES.iter().find(|(name, ..)| *name == flag);
        let (_, value, needs) = sample.unwrap_or_else(|| panic!("add --{flag} to SAMPLES"));
        for verb in ["submit", "plan"] {
            let command = root.find_subcommand("job").unwrap().find_subcommand(verb);
            let mut own = command.unwrap().get_arguments();
            assert!(own.any(|it| it.get_long() == Some(flag)), "{verb} --{flag}");
            let mut has_effect = flag == "command";
            for (source, others) in sources.clone().flat_map(|it| [(it, ""), (it, *needs)]) {
                let line = format!("{verb} {source} {others}");
                let Ok(with) = files.jobs(&format!("{line} --{flag} {value}")) else {
                    continue;
                };
                // A service is what --service asks for.
                let is_already_so = flag == "service" && source == "service";
                let changes = files.jobs(&line).ok() != Some(with);
                assert!(changes || is_already_so, "{line} ignores --{flag}");
                has_effect |= !source.starts_with("--");
            }
            assert!(has_effect, "{verb} refuses --{flag} beside every file");
        }
    }
}

#[test]
fn flags_replace_single_values_and_add_to_lists_and_maps() {
    let files = Files::new();
    let line = "submit full --name b --image shop:2 --env A=2 --env B=2 --after d";
    let job = json!(files.jobs(line).unwrap()[0]);
    assert_eq!([&job["name"], &job["image"]], ["b", "shop:2"]);
    assert_eq!(job["env"], json!({"A": "2", "B": "2", "C": "1"}));
    assert_eq!(job["after"], json!(["c", "d"]));
    assert_eq!(job["cpus"], 2.0);

    let mut expected = files.jobs("submit service").unwrap();
    expected[0].count = 3;
    let service = expected[0].service.as_mut().unwrap();
    service.keep_count = false;
    let health = service.health.as_mut().unwrap();
    (health.http, health.tcp) = (None, true);
    let changed = files.jobs("submit service --service --count 3 --health-tcp");
    assert_eq!(changed.unwrap(), expected);
}

#[test]
fn service_is_sent_with_a_count_only_if_the_user_has_given_one() {
    let files = Files::new();
    for line in [
        "submit service",
        "submit batch --service",
        "submit --service --command x",
    ] {
        let count = |line: &str| json!(files.jobs(line).unwrap()[0])["count"].as_u64();
        assert_eq!(count(line), None, "{line}");
        assert_eq!(count(&format!("{line} --count 1")), Some(1), "{line}");
    }
}

#[test]
fn env_file_overrides_the_job_file_and_is_overridden_by_env() {
    let jobs = Files::new().jobs("submit full --env D=flag --env-file dotenv");
    let expected = json!({"A": "a b", "B": "$PATH", "C": "1", "D": "flag"});
    assert_eq!(json!(jobs.unwrap()[0])["env"], expected);
}

#[test]
fn values_come_from_the_lines_of_a_file_and_not_of_a_flag() {
    let jobs = Files::new().jobs("submit batch --values-file lines");
    assert_eq!(*jobs.unwrap()[0].values, ["a, b.csv", "0.10", "-1", "#2"]);
    let flags = FieldFlags {
        values: vec!["a\nb".to_owned()],
        ..FieldFlags::default()
    };
    let error = values::read(&flags).unwrap_err().to_string();
    assert!(error.contains("--values-file"), "{error}");
}

#[test]
fn ambiguous_flags_are_refused_with_a_remedy() {
    let files = Files::new();
    for (line, remedy) in [
        ("submit two --image a", "use variables"),
        ("plan batch full --count 2", "there are 2"),
        ("submit full --user ann", "remove the flag or the field"),
        ("submit --command x --chdir .", "--workspace ."),
        ("submit batch --chdir src", "--chdir /"),
        ("submit --command x --fetch .", "--workspace"),
        ("submit batch --fetch ./absent", "--workspace"),
        ("submit batch --fetch Cargo.toml", "--workspace"),
        ("submit batch --fetch /usr", "--workspace"),
        ("submit batch --health-tcp", "add --service"),
        ("submit batch --export NONE", "only to scripts"),
        (
            "submit batch --overlap",
            "--overlap: there is no 'schedule'",
        ),
        ("submit --command x --var v=1", "cannot be used with"),
        ("submit batch --command x", "cannot be used with"),
        ("submit --image a --var v=1", "only to job files"),
        ("submit - --var-file -", "only once"),
        ("submit - --env-file -", "only once"),
        ("submit - --values-file -", "only once"),
        (
            "submit --command x --env-file - --values-file -",
            "only once",
        ),
        ("submit batch --values-file empty", "is empty"),
        (
            "submit batch --values a --values-file lines",
            "cannot be used with",
        ),
        ("submit batch --env-file empty", "is empty"),
        ("submit batch --env-file values", ":1: expected `=`"),
    ] {
        let error = files.jobs(line).unwrap_err().to_string();
        assert!(error.contains(remedy), "{line}: {error}");
    }
}

#[test]
fn environment_describes_a_command_but_does_not_change_a_file() {
    let files = Files::new();
    // Tests cannot set a variable, so the flag reads one that cargo sets.
    let command = DefinitionFlags::augment_args(Command::new("job"));
    let command = command.mut_arg("name", |flag| flag.env("CARGO_PKG_NAME"));
    let job = |line: &str| {
        let matches = command.clone().get_matches_from(files.words(line));
        let spec = read(&DefinitionFlags::from_arg_matches(&matches).unwrap());
        let spec = spec.unwrap().0.remove(0);
        (spec.name, spec.count)
    };
    assert_eq!(job("job --command x"), ("caprock".to_owned(), 1));
    assert_eq!(job("job batch --count 2"), ("a".to_owned(), 2));
}

#[test]
fn workspace_of_a_file_is_relative_to_it_and_that_of_a_flag_is_not() {
    let files = Files::new();
    let job = |line: &str| files.jobs(line).unwrap().remove(0);
    let beside = files.directory.path().join("src").display().to_string();
    assert_eq!(job("submit project").workspace, Some(beside));
    let changed = job("submit project --workspace lib --chdir deep");
    assert_eq!(changed.workspace.as_deref(), Some("lib"));
    assert_eq!(changed.work_dir.as_deref(), Some("deep"));
}

#[test]
fn script_starts_in_its_workspace_and_writes_to_its_log() {
    let jobs = Files::new().jobs("submit --workspace . --export NONE script");
    let job = jobs.unwrap().remove(0);
    assert_eq!((job.work_dir.as_deref(), job.output), (Some("deep"), None));
    assert!(job.command.contains(r#"SLURM_SUBMIT_DIR="$MESOS_SANDBOX""#));
}

#[test]
fn image_needs_no_command_and_names_the_job() {
    let jobs = Files::new().jobs("submit --image example.com:5000/shop/web:1.2 --service");
    let job = jobs.unwrap().remove(0);
    assert_eq!((&*job.name, &*job.command), ("web", ""));
}

#[test]
fn job_is_named_after_its_program() {
    for (command, name) in [
        ("python3 train.py", "python3"),
        ("/usr/bin/make -j8", "make"),
        ("g++ a.cc", "g"),
        ("./7z x", "7z"),
        ("42", "job"),
        ("'a b'", "job"),
    ] {
        assert_eq!(Spec::default_name(command), name, "{command}");
    }
}
