//! `caprock cluster drill`: tests a failover on a running cluster.

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::Context;
use caprock_drill::{Child, Drill, Faults, Settings, progress};
use caprock_findings::drill::{About, Outcome, Report};
use caprock_model::team;
use caprock_process::version::CAPROCK_VERSION;
use tokio::sync::Notify;

use super::{interaction, lookup};
use crate::cli::cluster::ClusterCommand;
use crate::cli::drill::{ChaosFlags, DrillFlags};
use crate::output::{self, Format, visible_lines};
use crate::teams::{Listing, Selection};
use crate::{block_on, cli, stop};

/// The exit status of a drill that has found no violation, but has not finished.
const INCOMPLETE: u8 = 3;

/// Where a report goes.
#[derive(Clone, Copy)]
pub struct Outputs<'a> {
    pub html: Option<&'a Path>,
    pub junit: Option<&'a Path>,
    pub format: Format,
}

impl<'a> Outputs<'a> {
    fn of_drill(flags: &'a DrillFlags) -> Self {
        Self {
            html: flags.html.as_deref(),
            junit: flags.junit.as_deref(),
            format: flags.query.output,
        }
    }

    pub fn of_chaos(flags: &'a ChaosFlags) -> Self {
        Self {
            html: flags.html.as_deref(),
            junit: flags.junit.as_deref(),
            format: flags.output,
        }
    }

    /// Writes the report of a drill without a result. A pipe or a terminal keeps no old report, and
    /// gets only the final one.
    fn write_unfinished(self, error: &str) -> anyhow::Result<()> {
        let is_stored = |path: &&Path| path.is_file() || path.is_dir() || !path.exists();
        let about = About {
            started_at: format!("{:.0}", jiff::Timestamp::now()),
            drill_version: CAPROCK_VERSION.to_owned(),
            ..About::default()
        };
        let files = Self {
            html: self.html.filter(is_stored),
            junit: self.junit.filter(is_stored),
            ..self
        };
        files.write_files(&Report::unfinished(about, error.to_owned()))
    }

    /// Puts the error that has ended a drill into its files, and returns it.
    fn record(self, error: anyhow::Error) -> anyhow::Error {
        if let Err(unwritten) = self.write_unfinished(&format!("{error:#}")) {
            eprintln!("warning: {unwritten:#}");
        }
        error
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

/// Replaces the files of an earlier drill, if this command is a drill. It runs before anything can
/// fail, so that an old report never passes for the new one, and a wrong path fails before the
/// first fault.
pub fn replace_old_reports(command: &cli::Command) -> anyhow::Result<()> {
    let outputs = match command {
        cli::Command::Cluster(ClusterCommand::Drill(flags)) => Outputs::of_drill(flags),
        cli::Command::Dev(flags) => Outputs::of_chaos(&flags.test),
        _ => return Ok(()),
    };
    anyhow::ensure!(
        outputs.html.is_none() || outputs.html != outputs.junit,
        "--html and --junit need different files"
    );
    outputs.write_unfinished("the drill is still running, or has stopped early; see its output")
}

pub fn run(flags: &DrillFlags) -> anyhow::Result<ExitCode> {
    block_on(async {
        let outputs = Outputs::of_drill(flags);
        let drill = prepare(flags).await.map_err(|it| outputs.record(it))?;
        progress(&visible_lines(&drill.plan));
        interaction::confirm(flags.yes, "start the drill")?;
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
    let interrupts = Notify::new();
    let mut running = drill.run(command.map(Child::start).transpose()?, &interrupts);
    // A terminal that closes can send SIGHUP twice, which must not skip the repair.
    let (mut hangup, mut is_stopping) = (Box::pin(stop::hangup_signal()?), false);
    let report = loop {
        tokio::select! {
            report = &mut running => break report.map_err(|it| outputs.record(it))?,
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
