//! `caprock job submit`: from files, or one job from flags.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::bail;
use caprock_jobs::spec::{Health, Service};
use caprock_jobs::{Spec, schedule_warning};
use caprock_model::team;
use http::Method;
use serde::Deserialize;

use super::{Client, file, owner, wait};
use crate::block_on;
use crate::cli::SubmitFlags;
use crate::output::{self, Format};

#[derive(Deserialize)]
struct Submitted {
    ids: Vec<u64>,
}

pub fn run(flags: &SubmitFlags) -> anyhow::Result<ExitCode> {
    let user = flags.user.as_deref().unwrap_or_default();
    let mut specs = match &flags.command {
        Some(command) => {
            let spec = from_flags(flags, command, user)?;
            if let Err(problem) = file::check(&spec) {
                bail!("--{}: {}", flag_of(problem.field), problem.text);
            }
            vec![spec]
        }
        None => file::read_all(&flags.files, user)?,
    };
    // Scripts written for 0.2.0 may parse both streams of `-o json` together.
    let warns = matches!(flags.query.output, Format::Table) || std::io::stderr().is_terminal();
    for spec in specs.iter().filter(|_| warns) {
        if let Some(warning) = spec.schedule.as_deref().and_then(schedule_warning) {
            eprintln!(
                "warning: job '{}': {}",
                spec.name,
                output::visible_lines(&warning)
            );
        }
    }
    if flags.dry_run {
        // A dry run needs no cluster, so it knows only a team that the user has selected.
        owner::fill_in_users(&mut specs, crate::teams::named());
        output::print_one(&specs)?;
        return Ok(ExitCode::SUCCESS);
    }
    let is_schedule = |spec: &&Spec| spec.schedule.is_some();
    if let Some(spec) = specs.iter().find(is_schedule).filter(|_| flags.wait) {
        bail!(
            "--wait is for batch jobs and services, and '{}' is a schedule. Nothing was submitted",
            spec.name
        );
    }
    let client = Client::new(&flags.query.target);
    let current = block_on(client.team())??;
    owner::fill_in_users(&mut specs, current);
    let json = serde_json::to_string(&specs)?;
    let Submitted { ids } = block_on(client.send(Method::POST, "/jobs", json))??;
    match flags.query.output {
        Format::Json => output::print_one(&ids)?,
        Format::Table => {
            for (id, spec) in ids.iter().zip(&specs) {
                let name = team::qualify(&spec.name, owner::team_of(spec, current));
                output::write_out(format!("job {id} ({name})\n").as_bytes())?;
                if spec.schedule.is_some() {
                    report_next_runs(&client, *id)?;
                }
            }
        }
    }
    if !flags.wait {
        return Ok(ExitCode::SUCCESS);
    }
    let jobs: Vec<String> = ids.iter().map(u64::to_string).collect();
    wait::until_finished(&jobs, None, &flags.query.target, |_| Ok(()))
}

/// Shows how the cron expression was understood. It goes to stderr because scripts parse stdout.
fn report_next_runs(client: &Client, id: u64) -> anyhow::Result<()> {
    // The job is submitted at this point, so a failed query must not fail the command.
    match block_on(client.detail(&id.to_string()))?.map(|detail| detail.schedule) {
        Ok(Some(schedule)) if schedule.paused => {
            eprintln!("the schedule is paused: 'caprock job resume {id}' resumes it");
        }
        Ok(Some(schedule)) if schedule.next_starts.is_empty() => {
            eprintln!("warning: the schedule has no future run");
        }
        Ok(Some(schedule)) => {
            let times = schedule.next_starts.iter().map(|at| output::utc(at.0));
            eprintln!("next runs: {}", times.collect::<Vec<_>>().join(", "));
        }
        Ok(None) => {}
        Err(error) => eprintln!("cannot show the next runs: {error}"),
    }
    Ok(())
}

/// Returns the flag that corresponds to a field.
fn flag_of(field: &str) -> String {
    let field = field.replace("constraints", "constraint");
    let field = field.replace("secrets", "secret-env");
    field.replace("service.", "").replace(['.', '_'], "-")
}

fn from_flags(flags: &SubmitFlags, command: &str, user: &str) -> anyhow::Result<Spec> {
    let name = flags.name.clone().unwrap_or_else(|| name_of(command));
    let mut spec = Spec::new(&name, command);
    user.clone_into(&mut spec.user);
    spec.image.clone_from(&flags.image);
    put(&mut spec.cpus, flags.cpus);
    put(&mut spec.mem, flags.mem);
    put(&mut spec.disk, flags.disk);
    put(&mut spec.gpus, flags.gpus);
    put(&mut spec.ports, flags.ports);
    put(&mut spec.count, flags.count);
    put(&mut spec.retries, flags.retries);
    put(&mut spec.priority, flags.priority);
    (spec.backoff, spec.time_limit) = (flags.backoff, flags.time_limit);
    spec.duration = flags.duration;
    spec.after.clone_from(&flags.after);
    spec.schedule.clone_from(&flags.schedule);
    spec.time_zone.clone_from(&flags.time_zone);
    spec.overlap = flags.overlap;
    spec.preemptible = flags.preemptible;
    spec.gang = flags.gang;
    put(&mut spec.max_running, flags.max_running);
    spec.constraints.clone_from(&flags.constraints);
    spec.fetch = flags.fetch.iter().cloned().map(Into::into).collect();
    spec.env = pairs("--env", &flags.environment)?;
    spec.secrets = pairs("--secret-env", &flags.secret_variables)?;
    spec.role.clone_from(&flags.role);
    spec.labels = pairs("--label", &flags.labels)?;
    spec.service = flags.service.then(|| service(flags));
    Ok(spec)
}

fn put<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn service(flags: &SubmitFlags) -> Service {
    let http = flags.health_http.clone();
    let command = flags.health_command.clone();
    let is_checked = http.is_some() || flags.health_tcp || command.is_some();
    Service {
        health: is_checked.then(|| Health {
            http,
            tcp: flags.health_tcp,
            command,
            ..Health::default()
        }),
        ..Service::default()
    }
}

/// Derives a job name from the first word of a command.
fn name_of(command: &str) -> String {
    let program = command.split_whitespace().next().unwrap_or_default();
    let program = program.rsplit('/').next().unwrap_or_default();
    let fits = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let name: String = program.chars().take_while(fits).take(64).collect();
    match name.chars().any(|c| c.is_ascii_alphabetic()) {
        true => name,
        false => "job".to_owned(),
    }
}

fn pairs(flag: &str, texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("{flag} '{text}' is not NAME=VALUE"),
    };
    texts.iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(name_of(command), name, "{command}");
        }
    }
}
