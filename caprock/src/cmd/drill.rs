//! `caprock cluster drill`: tests a failover on a running cluster.

use std::fs::File;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::Context;
use caprock_drill::{Child, Drill, Faults, Settings, progress};
use caprock_findings::drill::{Outcome, Report};
use caprock_model::team;
use tokio::sync::Notify;

use super::{interaction, lookup};
use crate::cli::drill::DrillFlags;
use crate::output::{self, Format, visible_lines};
use crate::teams::{Listing, Selection};
use crate::{block_on, stop};

/// The exit status of a drill that has found no violation, but has not finished.
const INCOMPLETE: u8 = 3;

/// Where a report goes.
#[derive(Clone, Copy)]
pub struct Outputs<'a> {
    pub html: Option<&'a Path>,
    pub junit: Option<&'a Path>,
    pub format: Format,
}

impl Outputs<'_> {
    /// A wrong path must fail before the first fault. A drill without a report changes no file.
    fn check_files(self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.html.is_none() || self.html != self.junit,
            "--html and --junit need different files"
        );
        for path in self.html.into_iter().chain(self.junit) {
            let is_new = !path.exists() && !path.is_symlink();
            let opened = File::options().create(true).append(true).open(path);
            let opened = opened.and_then(|_| match is_new {
                true => std::fs::remove_file(path),
                false => Ok(()),
            });
            opened.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    fn write_files(self, report: &Report) -> anyhow::Result<()> {
        let html = self.html.map(|path| (path, report.html()));
        let junit = self.junit.map(|path| (path, report.junit()));
        for (path, text) in html.into_iter().chain(junit) {
            std::fs::write(path, text)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

pub fn run(flags: &DrillFlags) -> anyhow::Result<ExitCode> {
    block_on(async {
        let drill = prepare(flags).await?;
        progress(&visible_lines(&drill.plan));
        interaction::confirm(flags.yes, "start the drill")?;
        let outputs = Outputs {
            html: flags.html.as_deref(),
            junit: flags.junit.as_deref(),
            format: flags.query.output,
        };
        conduct(drill, None, outputs).await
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
        fault_duration: flags.fault_duration,
        keeps_going: flags.keep_going,
        probe: flags.probe.clone(),
    };
    let faults = match (flags.fail.clone().zip(flags.repair.clone()), flags.observe) {
        (Some((fail, repair)), _) => Faults::Commands {
            fail,
            repair,
            followers: flags.followers,
        },
        (None, Some(time)) => Faults::Observed(time),
        (None, None) => Faults::Transfers,
    };
    let mut drill = Drill::prepare(settings, faults, flags.rounds.map(usize::from)).await?;
    if !Listing::fetch(&operator).await?.sees_all_tasks {
        drill.plan +=
            "\nNote:    only your own work is watched, without 'view_tasks' for all users";
    }
    Ok(drill)
}

/// Runs a drill beside a command, prints its report, and returns its exit status.
pub async fn conduct(
    drill: Drill<'_>,
    command: Option<&mut Command>,
    outputs: Outputs<'_>,
) -> anyhow::Result<ExitCode> {
    outputs.check_files()?;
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
    let written = outputs.write_files(&report);
    match outputs.format {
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
