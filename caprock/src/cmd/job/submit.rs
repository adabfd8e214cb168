//! `caprock job submit`: from files, or one job from flags.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::bail;
use caprock_jobs::api::Submitted;
use caprock_jobs::spec::Awaited;
use caprock_jobs::spec::slurm::PARTITION_VARIABLE;
use caprock_jobs::view::State;
use caprock_jobs::{JobId, Spec};
use caprock_model::team;
use http::Method;

use super::{Client, definition, owner, plan, wait, workspace};
use crate::block_on;
use crate::cli::SubmitFlags;
use crate::output::{self, Format};

pub fn run(flags: &SubmitFlags) -> anyhow::Result<ExitCode> {
    let waiting = flags.wait.checked()?;
    let (mut specs, credentials) = definition::read(&flags.definition)?;
    let directories = workspace::select(&specs)?;
    if flags.dry_run {
        // A dry run needs no cluster, so it knows only a team that the user has selected.
        owner::fill_in_users(&mut specs, crate::teams::named());
        owner::give_credentials(credentials, &mut specs, crate::teams::named());
        for spec in &specs {
            if spec.slurm.is_some() && spec.env.contains_key(PARTITION_VARIABLE) {
                eprintln!("note: --partition applies only if agents define partitions");
            }
            for problem in caprock_jobs::warnings(spec) {
                let text = format!("job '{}': {problem}", spec.name);
                eprintln!("warning: {}", output::visible(&text));
            }
        }
        specs.iter_mut().for_each(Spec::hide_environment);
        output::print_one(&specs)?;
        return Ok(ExitCode::SUCCESS);
    }
    if waiting.is_some() {
        check_wait_can_end(&specs)?;
    }
    let client = Client::new(&flags.query.target);
    let current = block_on(client.team())??;
    block_on(owner::complete_users(&client, &mut specs, current))??;
    owner::give_credentials(credentials, &mut specs, current);
    let target = &flags.query.target;
    block_on(workspace::upload_all(&directories, &mut specs, target))??;
    let json = serde_json::to_string(&specs)?;
    let key = flags.idempotency_key.clone();
    let path = if flags.force {
        "/jobs?force=true"
    } else {
        "/jobs"
    };
    let sent = client.send_with_key(&flags.condition, (Method::POST, path), json, key);
    let Submitted {
        ids,
        count_changes,
        deployments,
        warning,
        ..
    } = block_on(sent)??;
    if let Some(warning) = warning {
        eprintln!("warning: {}", output::visible(&warning));
    }
    match flags.query.output {
        Format::Json => output::print_one(&ids)?,
        Format::Table => {
            for (id, spec) in ids.iter().zip(&specs) {
                let name = team::qualify(&spec.name, owner::team_of(spec, current));
                output::write_out(format!("job {id} ({name})\n").as_bytes())?;
                if spec.schedule.is_some() && spec.after.is_empty() {
                    report_next_runs(&client, *id)?;
                }
            }
        }
    }
    // It shows a mistyped array or list. It goes to stderr because scripts parse stdout.
    for (id, spec) in ids.iter().zip(&specs) {
        if spec.service.is_none() && (spec.is_array() || spec.gang) {
            let name = team::qualify(&spec.name, owner::team_of(spec, current));
            let tasks = plan::tasks(spec.task_count() as usize);
            let each = spec.schedule.as_ref().map_or("", |_| " in each run");
            eprintln!("job {id} ({name}): {tasks}{each}");
        }
    }
    for change in &count_changes {
        let text = plan::count_note(change.previous_count, change.count);
        eprintln!(
            "job {} ({}): {text}",
            change.id,
            output::visible(&change.name)
        );
    }
    let Some(waiting) = waiting else {
        return Ok(ExitCode::SUCCESS);
    };
    let awaited = ids.iter().zip(&specs).filter_map(|(id, spec)| {
        let deployment = deployments.iter().find(|it| it.job == *id);
        // Without deployments, a schedule has its definition as soon as that is accepted.
        (deployment.is_some() || spec.schedule.is_none())
            .then(|| wait::Awaited::change(*id, deployment.map(|it| it.number)))
    });
    let mut awaited: Vec<_> = awaited.collect();
    wait::until_finished(&mut awaited, waiting.deadline, &flags.query.target)
}

/// Rejects a job that starts only when a service of its submission is cancelled.
fn check_wait_can_end(specs: &[Spec]) -> anyhow::Result<()> {
    let services = specs.iter().filter(|spec| spec.service.is_some());
    let services: BTreeSet<&str> = services.map(|spec| spec.name.as_str()).collect();
    for spec in specs {
        for (name, awaited) in spec.awaited() {
            if matches!(awaited, Awaited::Any | Awaited::Failure) && services.contains(name) {
                bail!(
                    "--wait would never end, because '{}' waits until the service '{name}' is \
                     cancelled: write 'after: {name}' to wait until it is ready. Nothing was \
                     submitted",
                    spec.name
                );
            }
        }
    }
    Ok(())
}

/// Shows how the cron expression was understood. It goes to stderr because scripts parse stdout.
fn report_next_runs(client: &Client, id: JobId) -> anyhow::Result<()> {
    // The job is submitted at this point, so a failed query must not fail the command.
    let detail = block_on(client.detail(&id.to_string()))?;
    // A schedule that waits for an input has no times yet.
    match detail.map(|it| it.schedule.filter(|_| it.summary.state != State::Blocked)) {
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
