//! Runs the short tasks of one job in turn, in one cgroup and without run directories.
//!
//! A command that runs for longer, or leaves anything behind, gets its run directory and is the
//! last. From then on, this launcher is like any other, and the cgroup belongs to that container.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use caprock_cgroups::Kept;
use caprock_model::Protection;

use super::children::{end_descendants, exits_within, has_children, reap};
use super::error::Error;
use super::group::Group;
use super::namespaces::Namespaces;
use super::output::{self, Output};
use super::supervision::{self, Agent, Command, SHORT_COMMAND};
use super::team_init::Lease;
use super::turns::Turns;
use super::{command, meter, shutdown};
use crate::container::ledger::{Ledger, ShortExit};
use crate::container::members;
use crate::container::order::ShortTask;
use crate::container::run_dir::{EARLIER_CPU, LaunchInfo, RunDir};
use crate::container::view::View;

/// This bounds the ledger, which stays until all of its sandboxes are deleted.
const TASKS_MAX: u32 = 1_000;
/// The disk space for a run directory, which is written when a command may have filled the disk.
const RESERVED_BYTES: usize = 128 << 10;

/// What outlives the tasks.
struct Series<'a> {
    agent: &'a Agent<'a>,
    turns: &'a Turns,
    team: Option<Lease>,
    group: Group,
    kept: Arc<Kept>,
}

/// Runs tasks until one must be the last, or the agent closes the socket.
pub(super) fn run(ledger: Ledger, agent: &Agent<'_>, turns: &Turns) -> Result<(), Error> {
    // This fails only for a process group leader, which needs no new session.
    let _ = rustix::process::setsid();
    agent.send("ready\n");
    let Some(first) = receive(agent)? else {
        return Ok(());
    };
    let reserve = reserve_space(&first.0);
    let reserve = reserve.map_err(|error| Error::io("reserve space for the run directory", error));
    let reserve = reserve.inspect_err(|error| agent.report_failure(error))?;
    let series = Series::open(&first.0.info, agent, turns);
    let series = series.inspect_err(|error| agent.report_failure(error))?;
    let (mut next, mut number) = (Some(first), 0);
    while let Some((task, logs)) = next {
        number += 1;
        let (mut command, mut output) = series.start(&task, &logs).inspect_err(|error| {
            end_descendants();
            agent.report_failure(error);
        })?;
        drop(logs);
        // After an error, the supervision of the container tries again and reports it.
        let Ok(Some((exit, is_clean))) = series.finish(&task, &mut command, output.as_mut()) else {
            drop(reserve);
            return series.hand_over(&task, number > 1, ledger, command, output);
        };
        // The logs must be complete, and the mounts gone, when the exit is reported.
        drop((command, output));
        // On a full disk, the agent still receives the result.
        let is_recorded = ledger.record_exit(&task.container, exit).is_ok();
        let is_last = !is_recorded || !is_clean || number == TASKS_MAX;
        agent.report_exit(exit, is_last)?;
        next = if is_last { None } else { receive(agent)? };
    }
    // A running agent checkpoints the exits with the tasks' statuses, so no sync is needed.
    if agent.may_have_exited() {
        let synced = ledger.sync();
        synced.map_err(|error| Error::io("record the exit", error))?;
    }
    series.group.remove()
}

/// Returns a file without a name, whose space is free again when it is closed.
fn reserve_space(task: &ShortTask) -> io::Result<File> {
    let run = RunDir::of_spec(&task.spec_path);
    let mut file = tempfile::tempfile_in(run.path().parent().unwrap_or(run.path()))?;
    file.write_all(&vec![0; RESERVED_BYTES])?;
    Ok(file)
}

fn receive(agent: &Agent<'_>) -> Result<Option<(ShortTask, [OwnedFd; 2])>, Error> {
    let received = ShortTask::receive(agent.socket());
    let received = received.map_err(|error| Error::io("receive a task", error));
    received.inspect_err(|error| agent.report_failure(error))
}

impl<'a> Series<'a> {
    /// All tasks have the team and the cgroup of the first.
    fn open(first: &LaunchInfo, agent: &'a Agent<'a>, turns: &'a Turns) -> Result<Self, Error> {
        let team = Lease::take(first)?;
        supervision::become_subreaper()?;
        let paths = first.group.as_ref().ok_or(Error::SeriesWithoutCgroup)?;
        let (group, kept) = Group::keep(paths)?;
        Ok(Self {
            agent,
            turns,
            team,
            group,
            kept,
        })
    }

    fn start(
        &self,
        task: &ShortTask,
        [stdout, stderr]: &[OwnedFd; 2],
    ) -> Result<(Command, Option<Output>), Error> {
        let info = &task.info;
        assert!(
            info.read_only.is_empty() && info.rlimits.is_empty() && info.inside.is_none(),
            "the setup of a short task must not change its launcher"
        );
        shutdown::forget_signal();
        output::use_logs(stdout, stderr)?;
        let output = supervision::redirect_output(info, None)?;
        let run = RunDir::of_spec(&task.spec_path);
        let (turns, team) = (self.turns, self.team.as_ref());
        let confine = |view: &View| turns.take(|| Namespaces::create(view, run.path(), team));
        let (pid, namespaces) = command::spawn(info, Some(&self.group), confine)?;
        let command = Command {
            pid,
            start: Instant::now(),
            status: None,
            namespaces,
            running: None,
        };
        Ok((command, output))
    }

    /// Waits briefly for the command. Returns its result and whether the cgroup can be used again,
    /// or `None` if the container needs supervision.
    fn finish(
        &self,
        task: &ShortTask,
        command: &mut Command,
        output: Option<&mut Output>,
    ) -> io::Result<Option<(ShortExit, bool)>> {
        let pid = command.pid;
        let has_exited = match output {
            Some(output) => output.copy_until_exit(pid, SHORT_COMMAND)?,
            None => exits_within(pid, SHORT_COMMAND),
        };
        if !has_exited {
            let (_, resident) = meter::resident_memory(pid).unwrap_or_default();
            self.kept.note_resident(resident);
            return Ok(None);
        }
        let (status, resident) = reap(pid)?;
        command.status = Some(status);
        self.kept.note_resident(resident);
        if self.needs_cleanup(task)? {
            return Ok(None);
        }
        let memory = self.kept.memory()?;
        let cpu = self.kept.cpu_time()?.unwrap_or_default();
        let used = meter::without_samples(command.start.elapsed(), memory, cpu);
        let is_empty = memory.map_or(Ok(false), |it| self.kept.is_empty(it))?;
        let is_clean = is_empty && self.kept.reset().is_ok();
        Ok(Some((ShortExit { pid, status, used }, is_clean)))
    }

    /// Returns whether a command has left a process or a cgroup, or has met a limit or a shutdown.
    fn needs_cleanup(&self, task: &ShortTask) -> io::Result<bool> {
        let (info, run) = (&task.info, RunDir::of_spec(&task.spec_path));
        let has_process_limit = info.confinement.has(Protection::Limits);
        Ok(shutdown::is_signalled()
            || has_children()
            || !self.kept.is_intact()?
            || !members::orphans(&run, info)?.is_empty()
            || (has_process_limit && self.group.reached_process_limit()?.is_some()))
    }

    /// Writes the run directory, and supervises the container until it exits. A command that
    /// cannot be recorded is killed.
    fn hand_over(
        &self,
        task: &ShortTask,
        is_reused: bool,
        ledger: Ledger,
        command: Command,
        output: Option<Output>,
    ) -> Result<(), Error> {
        let run = RunDir::of_spec(&task.spec_path);
        let written = self.write_run_dir(&run, task, is_reused);
        let written = written.map_err(|error| Error::io("record the process", error));
        let _lock = written.inspect_err(|error| {
            end_descendants();
            self.agent.report_abort(error);
        })?;
        drop(ledger);
        let group = Some(&self.group);
        supervision::follow(&run, &task.info, self.agent, group, command, output)
    }

    /// Returns the lock that shows that the container is running.
    fn write_run_dir(&self, run: &RunDir, task: &ShortTask, is_reused: bool) -> io::Result<File> {
        run.record_sandbox(&task.info.directory)?;
        run.record_group(&task.group)?;
        if is_reused {
            run.write_record(EARLIER_CPU, &self.group.cpu_seconds()?)?;
        }
        run.create(&task.info)?;
        let (_, lock) = run.open_locked()?;
        run.reserve_status()?;
        Ok(lock)
    }
}
