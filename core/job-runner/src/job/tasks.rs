//! The tasks of one run that are not known to be terminal.

use super::Live;

/// A task enters with `start` or `adopt`, and leaves only with
/// `remove`, so no other step can lose one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunTasks {
    /// It is boxed, because most runs of a large array have none.
    live: Option<Box<Live>>,
    previous: Vec<Live>,
    stopping: Vec<Live>,
}

impl RunTasks {
    /// Returns the main task. It is absent while the run waits to start one.
    pub fn live(&self) -> Option<&Live> {
        self.live.as_deref()
    }

    /// Returns the instances that keep running beside the main task, or until it starts.
    pub fn previous(&self) -> &[Live] {
        &self.previous
    }

    /// Returns the tasks that were killed, and that the next task does not wait for.
    pub fn stopping(&self) -> &[Live] {
        &self.stopping
    }

    pub fn is_empty(&self) -> bool {
        self.live.is_none() && self.previous.is_empty() && self.stopping.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Live> {
        let serving = self.live().into_iter().chain(&self.previous);
        serving.chain(&self.stopping)
    }

    pub(crate) fn live_mut(&mut self) -> Option<&mut Live> {
        self.live.as_deref_mut()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Live> {
        let serving = self
            .live
            .as_deref_mut()
            .into_iter()
            .chain(&mut self.previous);
        serving.chain(&mut self.stopping)
    }

    /// Sets the main task of a run that has none.
    pub(crate) fn start(&mut self, task: Live) {
        debug_assert!(self.live.is_none(), "{} would hide a task", task.task);
        self.live = Some(Box::new(task));
    }

    /// Adds a task beside the main one.
    pub(crate) fn adopt(&mut self, task: Live) {
        self.previous.push(task);
    }

    /// Puts the tasks with these numbers first. The first of them becomes the main task, unless the
    /// run `starts` a new one. Returns the IDs of the other tasks, which the caller has to stop.
    pub(crate) fn arrange(&mut self, kept: &[u32], starts: bool) -> Vec<String> {
        let mut others = std::mem::take(&mut self.previous);
        others.extend(self.live.take().map(|it| *it));
        for number in kept {
            let found = others.extract_if(.., |it| it.number == *number);
            self.previous.extend(found);
        }
        if !starts && !self.previous.is_empty() {
            self.live = Some(Box::new(self.previous.remove(0)));
        }
        let ids = others.iter().map(|it| it.task.clone()).collect();
        self.previous.extend(others);
        ids
    }

    /// Moves a task to those that are stopping.
    pub(crate) fn stop(&mut self, id: &str) -> Option<&mut Live> {
        let task = self.remove(id)?;
        self.stopping.push(task);
        self.stopping.last_mut()
    }

    /// Removes a task. If it has run, only `Jobs::end_task` may do that.
    pub(crate) fn remove(&mut self, id: &str) -> Option<Live> {
        let is_this = |it: &mut Live| it.task == id;
        self.live
            .take_if(|it| it.task == id)
            .map(|it| *it)
            .or_else(|| self.previous.extract_if(.., is_this).next())
            .or_else(|| self.stopping.extract_if(.., is_this).next())
    }
}
