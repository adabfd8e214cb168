//! Reports the progress of the instances: a bar on a terminal, and plain lines elsewhere. It uses
//! stderr, so that stdout holds only the command's output.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::TaskState;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::visible;

/// The stage that all instances have reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Waiting,
    Running,
    Ended,
}

/// The states of all instances.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    /// Whether stages are printed as lines, because the bar is not visible.
    in_lines: bool,
    stage: Stage,
    instances: usize,
    states: BTreeMap<String, TaskState>,
}

impl Progress {
    /// Creates the display for this many instances. In quiet mode, only [`Self::say`] prints.
    pub fn new(instances: u32, quiet: bool) -> Self {
        let bar = if quiet {
            ProgressBar::hidden()
        } else {
            ProgressBar::new(u64::from(instances))
        };
        let progress = Progress {
            in_lines: !quiet && bar.is_hidden(),
            bar,
            stage: Stage::Waiting,
            instances: instances as usize,
            states: BTreeMap::new(),
        };
        let style = ProgressStyle::with_template("{spinner} [{bar:30}] {pos}/{len} {msg}");
        let style = style.expect("the template is constant and well-formed");
        progress.bar.set_style(style);
        progress.bar.enable_steady_tick(Duration::from_millis(120));
        progress.tell("waiting for offers".to_owned());
        progress
    }

    /// Prints a line even in quiet mode, above the progress bar if there is one.
    pub fn say(&self, line: &str) {
        // If stderr is closed, drop the line.
        let _ = self.suspend(|| writeln!(io::stderr(), "{}", visible(line)));
    }

    /// Hides the progress bar while `write` writes to stdout or stderr.
    pub fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.bar.suspend(write)
    }

    /// Records the state of an instance.
    pub fn set(&mut self, task: &str, state: TaskState) {
        self.states.insert(task.to_owned(), state);
        let ended = self.states.values().filter(|s| is_terminal(**s)).count();
        self.bar.set_position(ended as u64);
        let stage = self.stage_now();
        if !self.in_lines || stage > self.stage {
            self.tell(self.summary());
        }
        self.stage = self.stage.max(stage);
    }

    fn tell(&self, text: String) {
        if self.in_lines {
            self.say(&format!("caprock: {text}"));
        } else {
            self.bar.set_message(text);
        }
    }

    fn summary(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for state in self.states.values() {
            *counts.entry(short(*state)).or_default() += 1;
        }
        let text: Vec<String> = counts.iter().map(|(s, n)| format!("{n} {s}")).collect();
        text.join(", ")
    }

    fn stage_now(&self) -> Stage {
        let of = |state: &TaskState| match state {
            state if is_terminal(*state) => Stage::Ended,
            TaskState::TaskRunning | TaskState::TaskKilling => Stage::Running,
            _ => Stage::Waiting,
        };
        let all = self.states.len() == self.instances;
        let last = self.states.values().map(of).min().filter(|_| all);
        last.unwrap_or(Stage::Waiting)
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

fn short(state: TaskState) -> &'static str {
    state
        .as_str_name()
        .strip_prefix("TASK_")
        .unwrap_or(state.as_str_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_is_reached_when_the_last_instance_reaches_it() {
        let mut progress = Progress::new(2, true);
        let stages = [
            ("a", TaskState::TaskRunning, Stage::Waiting),
            ("b", TaskState::TaskStaging, Stage::Waiting),
            ("a", TaskState::TaskFinished, Stage::Waiting),
            ("b", TaskState::TaskRunning, Stage::Running),
            ("b", TaskState::TaskFailed, Stage::Ended),
        ];
        for (task, state, stage) in stages {
            progress.set(task, state);
            assert_eq!(progress.stage_now(), stage, "{task} {state:?}");
        }
        assert_eq!(progress.summary(), "1 FAILED, 1 FINISHED");
    }
}
