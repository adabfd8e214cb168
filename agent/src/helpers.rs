//! The processes that work for the agent: fetchers, checks and network plugins. They outlive an
//! agent that is killed, and would continue after the next agent has cleaned up behind them. So
//! each leads a process group and carries a mark, by which the next agent finds and kills it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use rustix::process::Signal;

use crate::container::command_tree::CommandTree;
use crate::container::signal;
use crate::launcher::SESSION;
use crate::processes::{self, Process};

const MARK: &str = "CAPROCK_HELPER_OF";

/// Returns the environment variable that marks the helpers of the agent with this work directory.
pub fn mark(work_dir: &Path) -> (OsString, OsString) {
    (MARK.into(), work_dir.into())
}

/// Kills the helpers of a previous agent, and waits until they have exited.
pub fn kill_leftovers(work_dir: &Path) {
    let mut mark = OsString::from(format!("{MARK}="));
    mark.push(work_dir);
    let all = processes::all();
    let is_marked = |it: &&Process| it.group == it.pid && processes::has_variable(it.pid, &mark);
    let mut groups = BTreeSet::new();
    for leader in all.values().filter(is_marked) {
        if leader.session != leader.pid {
            signal::signal_group(leader.pid, Signal::KILL);
            groups.insert(leader.pid);
        } else if processes::command_line(leader.pid)
            .iter()
            .any(|it| it == SESSION)
        {
            CommandTree::of_session(leader.pid).kill_inside();
        }
        // Any other session is a daemon that a plugin has started for running containers.
    }
    if !groups.is_empty() {
        tracing::info!(
            count = groups.len(),
            "killed helper processes of the previous agent"
        );
        signal::wait_for_groups(&groups);
    }
}
