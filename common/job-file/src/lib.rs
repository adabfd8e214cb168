//! Job files in YAML or JSON. An error names the file, the line and a remedy.
//!
//! The CLI and the web console read them with this crate. The fields of a job are declared in
//! `caprock-jobs`, which cannot read files.
//!
//! Reading order: this file; `yaml` and `literals` (the syntax); `variables`, `values` and
//! `filling` (variables); `doubts` (misleading YAML); `lines`; `ports` (a warning); `foreign`
//! (files of other systems); `schema`. [`sbatch`] reads the options in a Slurm script, the other
//! way to define a job.

mod doubts;
mod filling;
mod foreign;
mod lines;
mod literals;
mod ports;
pub mod sbatch;
mod schema;
mod values;
mod variables;
#[cfg(test)]
mod variables_test;
mod yaml;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{anyhow, bail};
use caprock_jobs::spec::{Service, say_unknown};
use caprock_jobs::{Problem, Spec};
use caprock_process::source;
use serde::{Deserialize, Deserializer};

pub use ports::{PORTS_HINT, ports_warning};
pub use schema::json_schema;
use values::Values;
use variables::Declarations;
pub use variables::Settings;
use yaml::Mistake;

/// A job and its unknown fields.
#[derive(Debug)]
pub struct Found {
    pub spec: Spec,
    pub unknown: Vec<String>,
}

impl<'de> Deserialize<'de> for Found {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (spec, unknown) = caprock_jobs::read(deserializer)?;
        Ok(Self { spec, unknown })
    }
}

/// The jobs of some files.
#[derive(Debug, Default)]
pub struct Parsed {
    pub specs: Vec<Spec>,
    /// What is probably a mistake in their ports, or in the use of their variables.
    pub warnings: Vec<String>,
}

/// Reads the jobs of several files, in order. A job without a `user` field runs as `user`, which
/// may be empty.
pub fn read_all(paths: &[PathBuf], user: &str, settings: &Settings) -> anyhow::Result<Parsed> {
    let files = paths.iter().map(|path| read(path));
    parse_all(&files.collect::<Result<Vec<_>, _>>()?, user, settings)
}

/// Returns the name and the text of a file.
fn read(path: &Path) -> anyhow::Result<(String, String)> {
    source::read_argument(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => {
            anyhow!("{error}; to submit a command instead of a file, use --command")
        }
        _ => error.into(),
    })
}

/// Parses the jobs in a text, with the defaults of its variables. Errors begin with `:LINE: `,
/// and warnings with `:`.
pub fn parse_text(text: &str, user: &str) -> anyhow::Result<Parsed> {
    let files = [(String::new(), text.to_owned())];
    parse_all(&files, user, &Settings::default())
}

#[cfg(test)]
fn parse(text: &str, user: &str) -> anyhow::Result<Vec<Spec>> {
    Ok(parse_text(text, user)?.specs)
}

fn parse_all(
    files: &[(String, String)],
    user: &str,
    settings: &Settings,
) -> anyhow::Result<Parsed> {
    let in_file =
        |(name, text): &(String, String), error: anyhow::Error| match foreign::advice(text) {
            Some(advice) => anyhow!("{name}: {advice}"),
            None => anyhow!("{name}{error}"),
        };
    let files = files
        .iter()
        .map(|(name, text)| (name.clone(), literals::empty_json_nulls(text)));
    let files = Vec::from_iter(files);
    // A misspelled --var is reported first, because it also causes a missing value.
    let mut declarations = Vec::new();
    for file in &files {
        declarations.push(Declarations::find(&file.1).map_err(|it| in_file(file, it.into()))?);
    }
    let names = declarations.iter().flatten().flat_map(Declarations::names);
    settings.check_declared(&names.collect())?;
    let (mut parsed, mut used) = (Parsed::default(), BTreeSet::new());
    for (file, declared) in files.iter().zip(&declarations) {
        let values = declared.as_ref().map(|it| it.bind(settings).map(Rc::new));
        let values = values.transpose().map_err(|it| in_file(file, it.into()))?;
        let jobs = parse_jobs(&file.1, user, declared.as_ref().zip(values.as_ref()));
        let mut jobs = jobs.map_err(|it| in_file(file, it))?;
        doubts::check(&file.1, &jobs).map_err(|it| in_file(file, it.into()))?;
        for job in &mut jobs {
            resolve_workspace(job, Path::new(&file.0));
        }
        // The jobs of a generated file repeat the mistake, so the first stands for all.
        let ports = jobs
            .iter()
            .find_map(|it| Some((it, ports_warning(it.ports)?)));
        if let Some((job, text)) = ports {
            parsed
                .warnings
                .push(format!("{}: job '{}': {text}", file.0, job.name));
        }
        parsed.specs.extend(jobs);
        if let Some(values) = values {
            used.extend(values.used());
            let warnings = values.take_warnings().into_iter();
            let warnings = warnings.map(|text| format!("{}: {text}", file.0));
            parsed.warnings.extend(warnings);
        }
    }
    parsed.warnings.extend(settings.warnings(&used));
    Ok(parsed)
}

/// Makes a directory that a file names relative to the current one. A pipe has no directory.
fn resolve_workspace(job: &mut Spec, file: &Path) {
    let pipes = ["/dev/stdin", "/dev/fd", "/proc"];
    if job.workspace_tree().is_none()
        && !pipes.iter().any(|it| file.starts_with(it))
        && let (Some(workspace), Some(parent)) = (&mut job.workspace, file.parent())
    {
        let path: PathBuf = parent.join(workspace.as_str()).components().collect();
        *workspace = path.display().to_string();
    }
}

/// The variables of a file that declares any.
type Variables<'a> = Option<(&'a Declarations, &'a Rc<Values>)>;

/// Returns the entries of a file with their first lines. One that has only `variables` is `None`.
fn entries(text: &str, variables: Variables<'_>) -> Result<Vec<(usize, Option<Found>)>, Mistake> {
    let entries = filling::parse(text, variables.map(|it| it.1))?.into_iter();
    let entries: Vec<_> = entries.map(|(line, entry)| (line, entry.0)).collect();
    // A placeholder in an unknown field is not counted, and that field is the better error.
    let mut jobs = entries.iter().filter_map(|(_, job)| job.as_ref());
    if let Some((declared, values)) = variables
        && jobs.all(|job| job.unknown.is_empty())
    {
        declared.check_used(values)?;
    }
    Ok(entries)
}

fn parse_jobs(text: &str, user: &str, variables: Variables<'_>) -> anyhow::Result<Vec<Spec>> {
    let mut specs = Vec::new();
    let mut bare = yaml::bare_fields(text).into_iter();
    let mut entries = entries(text, variables)?.into_iter().peekable();
    while let Some((begins, found)) = entries.next() {
        let ends = entries
            .peek()
            .map_or(usize::MAX, |next| next.0.max(begins + 1));
        let line_of = |field: &str| lines::line_of(text, begins..ends, field);
        let bare = bare.next().unwrap_or_default();
        let Some(Found { mut spec, unknown }) = found else {
            continue;
        };
        if let Some(field) = unknown.first() {
            bail!(":{}: {}", line_of(field), say_unknown(field));
        }
        // Otherwise these fields would silently make a batch job that runs once.
        if bare.schedule {
            let line = line_of("schedule");
            bail!(":{line}: schedule: it is empty: write a cron expression, or remove the line");
        }
        if bare.service {
            spec.service = Some(Service::default());
        }
        if spec.user.is_empty() {
            user.clone_into(&mut spec.user);
        }
        if let Err(problem) = check(&spec) {
            bail!(":{}: {problem}", line_of(problem.field));
        }
        specs.push(spec);
    }
    if specs.is_empty() {
        bail!(": the file contains no job");
    }
    Ok(specs)
}

/// Checks a job that may still lack its user, which depends on the team that it goes to.
///
/// # Errors
/// The first problem.
pub fn check(spec: &Spec) -> Result<(), Problem> {
    let checked = if spec.user.is_empty() {
        caprock_jobs::check(&Spec {
            user: "nobody".to_owned(),
            ..spec.clone()
        })
    } else {
        caprock_jobs::check(spec)
    };
    checked.map_err(|problem| ports::add_hint(spec, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_holds_one_job_a_list_or_several_documents() {
        let count = |text: &str| parse(text, "me").unwrap().len();
        assert_eq!(count("name: a\ncommand: x\n"), 1);
        assert_eq!(
            count("# two\n- name: a\n  command: x\n- {name: b, command: y}\n"),
            2
        );
        assert_eq!(
            count("---\nname: a\ncommand: x\n---\nname: b\ncommand: y\n"),
            2
        );
        assert_eq!(count("[{\"name\": \"a\", \"command\": \"x\"}]"), 1);
        assert_eq!(count("{\"name\": \"a\", \"command\": \"x\"}"), 1);
    }

    fn job(fields: &str) -> Spec {
        let text = format!("name: a\n{fields}\n");
        parse(&text, "me").unwrap().remove(0)
    }

    #[test]
    fn values_keep_their_spelling() {
        let typed = [
            "0.10", "1e-3", "007", "no", "True", "true", "-1", "0x1F", "1_000", "a b",
        ];
        let flow = format!("command: x\nvalues: [{}]", typed.join(", "));
        let block = format!("command: x\nvalues:\n- {}", typed.join("\n- "));
        for fields in [flow, block] {
            assert_eq!(*job(&fields).values, typed);
        }
        let json = r#"{"name": "a", "command": "x", "values": [0.10, 1e-3, 7, "x"]}"#;
        let specs = parse(json, "me").unwrap();
        assert_eq!(*specs[0].values, ["0.10", "1e-3", "7", "x"]);
        // The API must not change a value either.
        assert!(serde_json::from_str::<Found>(json).is_err());
        for values in [
            "[]",
            "a,b",
            "[[a]]",
            "[{a: b}]",
            "[null]",
            "[a, b]\ncount: 3",
        ] {
            let text = format!("name: a\ncommand: x\nvalues: {values}\n");
            assert!(parse(&text, "me").is_err(), "{values}");
        }
    }

    #[test]
    fn null_in_env_of_a_json_file_is_empty_as_in_the_api() {
        let text = r#"{"name": "n", "user": "me", "command": "x",
            "env": {"A": "ä", "B": null, "C": "null", "D":null},
            "sidecars": [{"name": "s", "command": "y", "env": {"E": null}}]}"#;
        let of_api: Found = serde_json::from_str(text).unwrap();
        for file in [format!("[{text}]"), text.to_owned()] {
            let parsed = parse_text(&file, "me").unwrap();
            assert_eq!(parsed.specs, std::slice::from_ref(&of_api.spec));
            assert_eq!(parsed.warnings, [""; 0]);
        }
        assert_eq!(serde_json::json!(of_api.spec)["env"]["B"], "");
    }

    #[test]
    fn repeated_key_in_json_gets_no_advice_about_yaml() {
        let error = parse(r#"{"name": "a", "command": "x", "command": "y"}"#, "me");
        let error = error.unwrap_err().to_string();
        assert!(error.contains("twice") && !error.contains("---"), "{error}");
    }

    #[test]
    fn workspace_is_relative_to_its_file_unless_that_is_a_pipe() {
        let tree = caprock_model::tree::Manifest::default().id().to_string();
        for (file, written, expected) in [
            ("jobs/a.yaml", ".", "jobs"),
            ("jobs/a.yaml", "../src", "jobs/../src"),
            ("jobs/a.yaml", "/src", "/src"),
            ("jobs/a.yaml", tree.as_str(), tree.as_str()),
            ("a.yaml", ".", "."),
            ("standard input", ".", "."),
            ("/dev/fd/63", ".", "."),
        ] {
            let text = format!("name: a\ncommand: x\nworkspace: {written}");
            let parsed = parse_all(&[(file.to_owned(), text)], "me", &Settings::default());
            let workspace = parsed.unwrap().specs.remove(0).workspace;
            assert_eq!(workspace.as_deref(), Some(expected), "{file}");
        }
        assert!(parse("name: a\ncommand: x\nworkspace: ''", "me").is_err());
    }

    #[test]
    fn user_may_be_left_to_the_team() {
        assert_eq!(parse("name: a\ncommand: x\n", "").unwrap()[0].user, "");
        assert!(parse("name: a\ncommand: x\ncpus: 0\n", "").is_err());
    }

    #[test]
    fn field_without_a_value_does_not_make_a_batch_job() {
        for service in [
            "service:",
            "service: # later\n  # health: {tcp: true}\ncpus: 1",
        ] {
            assert!(
                job(&format!("command: x\n{service}")).service.is_some(),
                "{service}"
            );
        }
        for batch in ["service: null", "service: false", "labels:\n  service:"] {
            assert!(
                job(&format!("command: x\n{batch}")).service.is_none(),
                "{batch}"
            );
        }
        let two = parse(
            "- name: a\n  command: x\n- service:\n  name: b\n  command: y",
            "me",
        );
        assert!(
            two.unwrap()
                .iter()
                .map(|it| it.service.is_some())
                .eq([false, true])
        );
        let error = parse("name: a\ncommand: x\nschedule:\n", "me")
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(":3: schedule: it is empty"), "{error}");
    }

    #[test]
    fn unquoted_values_stay_as_written() {
        let spec = job("command: x\nenv:\n  A: 8080\n  B: true\n  C: 1.10\n  D:\n  F: no");
        let values: Vec<&str> = spec
            .env
            .values()
            .map(caprock_jobs::spec::Variable::text)
            .collect();
        assert_eq!(values, ["8080", "true", "1.10", "", "no"]);
        let spec = job("command: x\ncount: &n 010\n\
             env: &env {A: *n, C: 8e12345, D: {template: 1.10}}\n\
             sidecars:\n- {name: b, command: z, env: {<<: *env, E: 0x1F, F: , G: -.5}}");
        let values = spec.sidecars[0]
            .env
            .values()
            .map(caprock_jobs::spec::Variable::text);
        assert_eq!(
            Vec::from_iter(values),
            ["010", "8e12345", "1.10", "0x1F", "", "-.5"]
        );
        let shared = job(
            "command: x\nenv: {A: &port 80, B: &gang true}\ngang: *gang\nnetwork: bridge\n\
             named_ports: {a: auto}\ncontainer_ports: {a: *port}",
        );
        assert_eq!(
            (shared.env["A"].text(), shared.container_ports["a"]),
            ("80", 80)
        );
        assert_eq!(spec.user, "me");
        assert_eq!(job("command: x\nuser: null").user, "me");
        assert_eq!(job("# é\ncommand: yes # comment").command, "yes");
        assert_eq!(job("command: [ls, 010, no]").command, "ls 010 no");
        assert_eq!(job("command: true\nafter: 17").after, ["17"]);
        assert_eq!(job("command: true\ninputs: 17").inputs, ["17"]);
        assert_eq!(
            job("command: x\ninputs: [17, no, 007]").inputs,
            ["17", "no", "007"]
        );
        let second = parse("name: a\ncommand: on\n---\nname: b\ncommand: yes\n", "me").unwrap();
        assert_eq!(second[1].command, "yes");
    }

    #[test]
    fn arguments_and_modes_stay_as_written() {
        let args = "[010, 1.10, no, 80, -.5, {template: '{{ index }}'}]";
        let spec = job(&format!(
            "image: i\nargs: {args}\nsidecars: {{name: b, image: i, args: {args}}}\n\
             files: {{a: {{text: x, mode: 0755}}, b: {{secret: x, mode: 600}}}}"
        ));
        let json = serde_json::json!(spec);
        let template = serde_json::json!({"template": "{{ index }}"});
        let expected = serde_json::json!(["010", "1.10", "no", "80", "-.5", template]);
        assert_eq!(
            [&json["args"], &json["sidecars"][0]["args"]],
            [&expected; 2]
        );
        let modes = ["a", "b"].map(|path| &json["files"][path]["mode"]);
        assert_eq!(modes, ["0755", "0600"]);
    }

    #[test]
    fn alternative_forms_give_the_same_job() {
        for (written, canonical) in [
            ("cpus: 500m\nmem: 1Gi", "cpus: 0.5\nmem: 1024"),
            ("time_limit: 01:30:00", "time_limit: 90m"),
            ("after: b\nfetch: /a.tgz", "after: [b]\nfetch: [/a.tgz]"),
            ("env:\n  - A=b", "env: {A: b}"),
            ("env:\nafter:\nlabels:", ""),
            ("service: true", "service: {}"),
        ] {
            let [written, canonical] =
                [written, canonical].map(|f| job(&format!("command: x\n{f}")));
            assert_eq!(written, canonical);
        }
    }

    #[test]
    fn file_may_fill_the_whole_queue() {
        let documents = (0..10_000).map(|n| format!("name: j{n}\ncommand: x\n---\n"));
        assert_eq!(
            parse(&documents.collect::<String>(), "me").unwrap().len(),
            10_000
        );
        let merged: String = (0..500)
            .map(|n| format!("- {{<<: *base, name: j{n}}}\n"))
            .collect();
        let text = format!("- &base {{name: a, command: yes}}\n{merged}");
        assert_eq!(parse(&text, "me").unwrap()[500].command, "yes");
    }

    #[test]
    fn files_of_other_systems_are_recognized() {
        for (text, system) in [
            ("---\napiVersion: apps/v1\nkind: Deployment\n", "Kubernetes"),
            (r#"{"apiVersion": "v1", "kind": "Pod"}"#, "Kubernetes"),
            ("name: a\nservices:\n  web:\n    image: b\n", "Compose"),
            ("# web\njob \"web\" {\n  group \"a\" {}\n}\n", "Nomad"),
            (r#"{"Job": {"TaskGroups": []}}"#, "Nomad"),
            (r#"{"id": "/web", "cmd": "true"}"#, "caprock job convert"),
        ] {
            let error = parse(text, "me").unwrap_err().to_string();
            assert!(error.contains(system), "{text}: {error}");
        }
        // A job may carry such a file.
        let job = "name: a\ncommand: x\nfiles:\n  a: |\n    apiVersion: v1\n    kind: Pod\n";
        parse(job, "me").unwrap();
        let error = parse(&format!("{job}cpu: 1\n"), "me").unwrap_err();
        assert!(error.to_string().contains("'cpus'"), "{error}");
    }

    /// Masters parse the files that users paste into the console.
    #[test]
    fn nesting_and_the_expansion_of_aliases_are_bounded() {
        let nested = format!("name: a\ncommand: {}", "[".repeat(100_000));
        assert!(parse(&nested, "me").is_err());
        let (word, copies) = ("x".repeat(100_000), ", *a".repeat(2_000));
        let expanding = format!("name: a\ncommand: x\nargs: [&a {word}{copies}]");
        let error = parse(&expanding, "me").unwrap_err().to_string();
        assert!(error.contains("too large"), "{error}");
    }

    #[test]
    fn errors_name_the_line_and_a_remedy() {
        let mut wrong = Vec::new();
        for (fields, line, remedy) in [
            ("command: x\ncpu: 2", 3, "did you mean 'cpus'?"),
            ("command: x\nreplicas: 2", 3, "did you mean 'count'?"),
            ("command: x\nmemory: 1G", 3, "did you mean 'mem'?"),
            ("command: x\ndepends_on: [b]", 3, "did you mean 'after'?"),
            (
                "command: x\nhealthCheck: {}",
                3,
                "'health' below 'service:'",
            ),
            ("command: x\nservice:\n  replicas: 2", 4, "at the top level"),
            ("command: x\nresources: {cpu: 1}", 3, "'cpus' and 'mem'"),
            (
                "command: x\nvolumes:\n- path: a\n  readonly: true",
                5,
                "did you mean 'read_only'?",
            ),
            ("command: x\nfetch:\n- uri: /a\n  checksum: b", 5, "sha256"),
            (
                "command: x\nfiles:\n  a:\n    secrets: b",
                5,
                "did you mean 'secret'?",
            ),
            (
                "command: x\nservice:\n  routes:\n  - stripPath: true",
                5,
                "'strip_path'?",
            ),
            (
                "command: x\nsidecars:\n- name: b\n  imag: c",
                5,
                "did you mean 'image'?",
            ),
            (
                "command: x\nsidecars:\n- {name: b, files: {a: {secrt: c}}}",
                4,
                "'secret'?",
            ),
            (
                "command: x\nvolumes:\n- name: b",
                4,
                "this entry has no 'path'",
            ),
            (
                "command: x\nservice:\n  routes:\n  - tcp: 70000",
                5,
                "up to 65535",
            ),
            ("command: x\ncontainer_ports: {a: http}", 3, "up to 65535"),
            (
                "command: x\ncount: ${{ var.n }}",
                3,
                "declares no variables",
            ),
            ("command: x\nenv:\n  A: {{ port.http }}", 4, "in quotes"),
            ("command: x\ncpus: .inf", 3, "cpus: "),
            ("command: x\nmem: .nan", 3, "is not a size"),
            ("command: x\n\ncpus: 0", 4, "cpus: "),
            ("command: x\ntime_limit: 90", 3, "such as 90s"),
            ("command: x\ncount: many", 3, "write a whole number"),
            ("command: x\nports: ['8080:80']", 3, "'container_ports"),
            ("command: x\noverlap: maybe", 3, "write true or false"),
            ("command: x\ncommand: y", 3, "set twice"),
            ("command: echo \"a: b\"", 2, "contains ': ' in quotes"),
            ("command: [ -f x ]", 2, "the whole command in quotes"),
            ("command: x\nschedule: */5 * * * *", 3, "in quotes"),
            ("command: x\nschedule: @daily", 3, "in quotes"),
            ("command: x\nimage: [a]", 3, "expected a single value"),
            ("command: x\nenv:\n\tA: b", 4, "instead of tabs"),
            (
                "command: x\nservice:\n  health:\n    htpp: /",
                5,
                "did you mean 'http'?",
            ),
            (
                "command: x\n---\nname: b\ncommand: x\ncount: -1",
                6,
                "whole number",
            ),
        ] {
            let error = parse(&format!("name: a\n{fields}\n"), "me")
                .unwrap_err()
                .to_string();
            let is_right = error.starts_with(&format!(":{line}: ")) && error.contains(remedy);
            if !is_right || error.lines().count() != 1 {
                wrong.push(error);
            }
        }
        assert_eq!(wrong, [""; 0]);
        let error = |text| parse(text, "me").unwrap_err().to_string();
        assert!(error("command: x\n").starts_with(":1: the job has no 'name'"));
        assert_eq!(error(""), ": the file contains no job");
    }
}
