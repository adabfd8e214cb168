//! The job files of the old release's manual and examples.
//!
//! The CLI reads each of them. Those that need no network, and nothing special of the machine,
//! also run. The manual lacks programs such as `./backup.sh`, so a stand-in replaces them.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::cli::{line, tool};
use super::transcript::{Kind, Step, Transcript};
use crate::world::World;

/// A job with one of these fields is only read.
const NEEDS: [&str; 6] = [
    "image",
    "fetch",
    "gpus",
    "volumes",
    "constraints",
    "sidecars",
];
/// The manual's usual service, which runs as it is written.
const WEB_SERVER: &str = "python3 -m http.server ";
/// Prints what a program can see. Long numbers are ports, which differ in every run.
const STAND_IN: &str = "echo \"$@\" | sed -E 's/[0-9]{4,}/PORT/g'\nls\nenv | cut -d= -f1\n";
/// Hides the ports that a template has put into a variable.
const WITHOUT_PORTS: &str = "sed -E 's/:3[12][0-9]{3}/:PORT/g'";
const SUBMIT: &str = "job submit --wait --deadline 150s $NAME.json";

/// Copies the job files into the run's directory, and returns their paths relative to it. Other
/// YAML, and fragments of jobs, are recognized by the old release's refusal.
pub(super) async fn collect(world: &World, manual: &Path) -> Result<Vec<PathBuf>> {
    std::fs::create_dir_all(world.settings.dir.join("job-files"))?;
    let mut files = Vec::new();
    for path in files_in(manual)? {
        let texts = match path.extension().and_then(|it| it.to_str()) {
            Some("md") => yaml_blocks(&std::fs::read_to_string(&path)?),
            Some("yaml") => vec![std::fs::read_to_string(&path)?],
            _ => continue,
        };
        let origin = path.strip_prefix(manual)?.to_string_lossy();
        for (number, text) in (1..).zip(texts) {
            let file = format!("job-files/{}-{number}.yaml", origin.replace('/', "-"));
            std::fs::write(world.settings.dir.join(&file), text)?;
            let arguments = ["job", "submit", "--dry-run", &file];
            let read = Box::pin(tool(world, &world.settings.caprock, &arguments)).await;
            files.extend(read.is_ok().then(|| file.into()));
        }
    }
    Ok(files)
}

fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let entries = std::fs::read_dir(directory)
        .with_context(|| format!("cannot read {}", directory.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_in(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn yaml_blocks(page: &str) -> Vec<String> {
    page.split("\n```yaml\n")
        .skip(1)
        .filter_map(|rest| rest.split_once("\n```"))
        .map(|(block, _)| format!("{block}\n"))
        .collect()
}

/// Returns whether the jobs of a file have run, and succeeded or become ready.
pub(super) fn has_succeeded(transcript: &Transcript) -> bool {
    transcript
        .get(SUBMIT)
        .is_some_and(|step| step.status == Some(0))
}

/// Reads a file and runs its jobs, whose names get the prefix `name`.
pub(super) async fn run(
    world: &World,
    program: &Path,
    name: String,
    file: &Path,
) -> Result<Transcript> {
    let read = format!("job submit --dry-run {}", file.display());
    let mut commands = vec![(Kind::Exact, read.clone())];
    // If the new release refuses the file, the comparison of the first command reports that.
    if let Ok(parsed) = line(world, program, &read).await {
        let jobs: Vec<Value> = serde_json::from_str(&parsed)?;
        let runnable: Option<Vec<Value>> = jobs.iter().map(|it| runnable(it, &name)).collect();
        if let Some(runnable) = runnable {
            let path = world.settings.dir.join(format!("{name}.json"));
            std::fs::write(path, Value::from(runnable).to_string())?;
            commands.extend(commands_for(&jobs));
        }
    }
    let mut transcript = Transcript::new();
    for (kind, command) in commands {
        let step = Step::run(world, program, &name, (kind, &command)).await?;
        transcript.insert(command, step);
    }
    Ok(transcript)
}

/// Returns the commands that run the jobs of a file, show their results and stop them.
fn commands_for(jobs: &[Value]) -> Vec<(Kind, String)> {
    let mut commands = Vec::new();
    for secret in jobs.iter().flat_map(|job| entries(&job["secrets"])) {
        let secret = secret.1.as_str().unwrap_or_default();
        commands.push((Kind::Status, format!("secret set {secret} --file secret")));
    }
    commands.push((Kind::Status, SUBMIT.to_owned()));
    let mut lasting = Vec::new();
    for job in jobs {
        let name = format!("$NAME-{}", job["name"].as_str().unwrap_or_default());
        if has(job, "schedule") {
            commands.push((Kind::Status, format!("job run {name} --wait")));
        }
        commands.push((Kind::Own, format!("job status {name} -o json")));
        if !has(job, "service") {
            commands.push((Kind::Lines, format!("job logs {name}")));
        }
        if has(job, "schedule") || has(job, "service") {
            lasting.push((Kind::Status, format!("job cancel {name}")));
        }
    }
    commands.extend(lasting);
    commands
}

fn has(job: &Value, field: &str) -> bool {
    job.get(field).is_some()
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

/// Returns the job as it can run beside the others, unless it needs what the cluster lacks.
fn runnable(original: &Value, prefix: &str) -> Option<Value> {
    let has_fixed_port = entries(&original["named_ports"]).any(|(_, port)| port != "auto");
    if has_fixed_port || NEEDS.iter().any(|field| has(original, field)) {
        return None;
    }
    // In a script or a pipeline, more than the first program would run.
    let command = original["command"].as_str()?.trim();
    if command.contains(['\n', ';', '&', '|', '`', '(', '<', '>']) {
        return None;
    }
    let mut job = original.clone();
    job["name"] = prefixed(prefix, &original["name"]);
    if let Some(after) = original["after"].as_array() {
        job["after"] = after.iter().map(|name| prefixed(prefix, name)).collect();
    }
    let command = command.strip_prefix("exec ").unwrap_or(command);
    if command.starts_with(WEB_SERVER) {
        // The agents share a network and offer the same ports, so only one of them may listen.
        job["constraints"] = json!(["number == n1"]);
        return Some(job);
    }
    // The stand-in would not pass a health check.
    if has(&original["service"], "health") {
        return None;
    }
    let mut script = STAND_IN.to_owned();
    for (variable, _) in entries(&original["env"]).chain(entries(&original["secrets"])) {
        writeln!(script, "echo \"{variable}=${variable}\" | {WITHOUT_PORTS}").ok()?;
    }
    if has(original, "service") {
        script.push_str("exec sleep 1000\n");
    }
    job["files"]["stand-in"] = json!(script);
    job["command"] = json!(format!("exec sh stand-in {command}"));
    Some(job)
}

fn prefixed(prefix: &str, name: &Value) -> Value {
    json!(format!("{prefix}-{}", name.as_str().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yaml_blocks_are_taken_from_a_page() {
        let page = "Text\n```yaml\na: 1\n```\n\n```sh\nls\n```\n```yaml\nb: 2\n```\n";
        assert_eq!(yaml_blocks(page), ["a: 1\n", "b: 2\n"]);
    }

    #[test]
    fn no_program_of_a_job_runs_except_the_web_server() {
        let command = |job: Value| runnable(&job, "p").map(|it| it["command"].clone());
        let server = "exec python3 -m http.server $PORT0";
        assert_eq!(command(json!({"command": server})), Some(json!(server)));
        let replaced = command(json!({"command": "curl example.com"}));
        assert_eq!(replaced, Some(json!("exec sh stand-in curl example.com")));
        for job in [
            json!({"command": "a; curl example.com"}),
            json!({"command": "a\ncurl example.com"}),
            json!({"command": "a $(curl example.com)"}),
            json!({"command": "a", "image": "debian"}),
            json!({"command": "a", "fetch": ["https://example.com/a"]}),
            json!({"command": server, "named_ports": {"http": 80}}),
        ] {
            assert_eq!(command(job.clone()), None, "{job}");
        }
    }
}
