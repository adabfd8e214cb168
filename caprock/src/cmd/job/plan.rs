//! `caprock job plan`: what submitting files would change, and where the tasks would run.

use std::process::ExitCode;

use caprock_jobs::view::dry_run::{AgentTasks, Change, DryRun, DryRunAction};
use caprock_model::team;
use http::Method;

use super::{Client, definition, owner, workspace};
use crate::block_on;
use crate::cli::PlanFlags;
use crate::output::{self, Format};

/// The exit status if some tasks cannot start now. Status 2 is taken by usage errors.
const HAS_TO_WAIT: u8 = 3;
/// Maximum number of agents in one line.
const AGENTS_SHOWN: usize = 10;

pub fn run(flags: &PlanFlags) -> anyhow::Result<ExitCode> {
    let (mut specs, credentials) = definition::read(&flags.definition)?;
    let directories = workspace::select(&specs)?;
    let client = Client::new(&flags.query.target);
    let current = block_on(client.team())??;
    block_on(owner::complete_users(&client, &mut specs, current))??;
    owner::give_credentials(credentials, &mut specs, current);
    let target = &flags.query.target;
    block_on(workspace::name_all(&directories, &mut specs, target))??;
    let json = serde_json::to_string(&specs)?;
    let mut dry_runs: Vec<DryRun> = block_on(client.send(Method::POST, "/job-plan", json))??;
    for (dry_run, spec) in dry_runs.iter_mut().zip(&specs) {
        let note = |previous| count_note(previous, spec.count);
        dry_run.notes.extend(dry_run.previous_count.map(note));
    }
    match flags.query.output {
        Format::Json => output::print_one(&dry_runs)?,
        Format::Table => {
            for line in dry_runs.iter().flat_map(describe) {
                output::write_out(format!("{}\n", output::visible(&line)).as_bytes())?;
            }
        }
    }
    Ok(match dry_runs.iter().any(|dry_run| dry_run.unplaced > 0) {
        true => ExitCode::from(HAS_TO_WAIT),
        false => ExitCode::SUCCESS,
    })
}

/// Describes a change to the count of a running service, which may undo `caprock job scale`.
pub fn count_note(previous: u32, count: u32) -> String {
    format!("the count changes from {previous} to {count}")
}

fn describe(dry_run: &DryRun) -> Vec<String> {
    let action = match dry_run.action {
        DryRunAction::Create => "create",
        DryRunAction::Update => "update",
        DryRunAction::Unchanged => "unchanged",
    };
    let name = team::qualify(&dry_run.name, dry_run.team.as_deref());
    // An update cannot change the kind.
    let kind = match (&dry_run.kind, dry_run.action) {
        (Some(kind), DryRunAction::Create) => format!(" ({kind})"),
        _ => String::new(),
    };
    let mut lines = vec![format!("{name}: {action}{kind}")];
    lines.extend(dry_run.changes.iter().flat_map(change));
    lines.extend(dry_run.inputs.iter().map(|it| format!("  reads {it}")));
    for (verb, agents) in [("starts", &dry_run.starts), ("stops", &dry_run.stops)] {
        lines.extend((!agents.is_empty()).then(|| format!("  {verb} {}", tasks_on(agents))));
    }
    for victim in &dry_run.evicts {
        lines.push(format!(
            "  evicts {} of job {}",
            tasks(victim.tasks),
            victim.job
        ));
    }
    if dry_run.unplaced > 0 {
        lines.push(format!(
            "  {} cannot start now: {}",
            tasks(dry_run.unplaced),
            dry_run.reason
        ));
    } else if dry_run.action == DryRunAction::Update
        && dry_run.starts.len() + dry_run.stops.len() == 0
    {
        lines.push("  starts and stops no task".to_owned());
    }
    lines.extend(dry_run.notes.iter().map(|note| format!("  note: {note}")));
    lines
}

fn change(
    Change {
        field,
        old,
        new,
        diff,
    }: &Change,
) -> Vec<String> {
    let (sign, whole) = match (old.is_null(), new.is_null()) {
        (true, _) => ('+', new.to_string()),
        (_, true) => ('-', old.to_string()),
        _ => ('~', format!("{old} -> {new}")),
    };
    if diff.is_empty() {
        return vec![format!("  {sign} {field}: {whole}")];
    }
    let lines = diff.iter().map(|line| format!("      {line}"));
    [format!("  {sign} {field}:")]
        .into_iter()
        .chain(lines)
        .collect()
}

pub fn tasks(count: usize) -> String {
    format!("{count} task{}", if count == 1 { "" } else { "s" })
}

fn tasks_on(agents: &[AgentTasks]) -> String {
    let shown = agents.iter().take(AGENTS_SHOWN);
    let mut shown: Vec<String> = shown
        .map(|it| format!("{} on {}", it.tasks, it.hostname))
        .collect();
    if agents.len() > AGENTS_SHOWN {
        shown.push(format!(
            "the rest on {} more agents",
            agents.len() - AGENTS_SHOWN
        ));
    }
    let total = agents.iter().map(|agent| agent.tasks).sum();
    format!("{}: {}", tasks(total), shown.join(", "))
}
