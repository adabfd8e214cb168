//! `caprock cluster drill`: tests a failover on a running cluster.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::Context;
use caprock_drill::{Child, Drill, Faults, Settings, progress};
use caprock_model::team;
use caprock_verdict::drill::Outcome;
use tokio::sync::Notify;

use super::{interaction, lookup};
use crate::cli::drill::DrillFlags;
use crate::output::{self, Format, visible_lines};
use crate::teams::{Listing, Selection};
use crate::{block_on, stop};

/// The exit status of a drill that has found no violation, but has not finished.
const INCOMPLETE: u8 = 3;

pub fn run(flags: &DrillFlags) -> anyhow::Result<ExitCode> {
    block_on(async {
        let drill = prepare(flags).await?;
        progress(&visible_lines(&drill.plan));
        interaction::confirm(flags.yes, "start the drill")?;
        conduct(drill, None, flags.html.as_deref(), flags.query.output).await
    })?
}

async fn prepare(flags: &DrillFlags) -> anyhow::Result<Drill<'static>> {
    let target = &flags.query.target;
    let operator = lookup::operator(target);
    let selection = Selection::fetch(&operator).await?;
    let role = selection.role(None)?;
    let owner = role.as_ref().and_then(|it| selection.owner_of(it));
    let user = flags
        .user
        .as_ref()
        .or(owner.and_then(|it| it.users.first()));
    let settings = Settings {
        masters: target.masters.clone(),
        timeout: target.timeout,
        team: selection.team().unwrap_or(team::DEFAULT).to_owned(),
        role,
        user: user.cloned().unwrap_or_else(crate::user::current),
        max_gap: flags.max_gap,
        deadline: flags.deadline,
    };
    let faults = match (flags.fail.clone().zip(flags.repair.clone()), flags.observe) {
        (Some((fail, repair)), _) => Faults::Commands { fail, repair },
        (None, Some(time)) => Faults::Observed(time),
        (None, None) => Faults::Transfers,
    };
    let mut drill = Drill::prepare(settings, faults, flags.rounds.map(usize::from)).await?;
    if Listing::fetch(&operator)
        .await?
        .is_some_and(|it| !it.sees_all_tasks)
    {
        drill.plan +=
            "\nNote:    only your own work is watched, without 'view_tasks' for all users";
    }
    Ok(drill)
}

/// Runs a drill beside a command, prints its report, and returns its exit status.
pub async fn conduct(
    drill: Drill<'_>,
    command: Option<&mut Command>,
    html: Option<&Path>,
    format: Format,
) -> anyhow::Result<ExitCode> {
    let write_page = |write: &dyn Fn(&Path) -> io::Result<()>| {
        html.map_or(Ok(()), |path| {
            write(path).with_context(|| format!("cannot write {}", path.display()))
        })
    };
    // A wrong path must fail before the first fault. An earlier report is not truncated yet.
    write_page(&|path| {
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .map(drop)
    })?;
    let interrupts = Notify::new();
    let mut running = drill.run(command.map(Child::start).transpose()?, &interrupts);
    // A terminal that closes can send SIGHUP twice, which must not skip the repair.
    let (mut hangup, mut is_stopping) = (Box::pin(stop::hangup_signal()?), false);
    let report = loop {
        tokio::select! {
            report = &mut running => break report?,
            () = stop::stop_signal()? => {}
            () = &mut hangup, if !is_stopping => {}
        }
        is_stopping = true;
        interrupts.notify_one();
    };
    let written = write_page(&|path| std::fs::write(path, report.html()));
    match format {
        Format::Json => output::print_one(&report),
        Format::Table => {
            let text = visible_lines(report.to_string().trim_end());
            output::write_out(format!("\n{text}\n").as_bytes())
        }
    }?;
    written?;
    Ok(match report.verdict {
        Outcome::Clean => ExitCode::SUCCESS,
        Outcome::Broken => ExitCode::FAILURE,
        Outcome::Incomplete => ExitCode::from(INCOMPLETE),
    })
}
