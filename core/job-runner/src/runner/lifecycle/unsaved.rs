//! Tells the user of results that have stayed in a sandbox, from which they can still be copied.

use caprock_jobs::JobId;
use caprock_jobs::timeline::Ended;

use crate::runner::Jobs;

impl Jobs {
    /// Adds the loss to the message of an attempt, whatever has ended it, and reports an event.
    pub(super) fn report_unsaved(&mut self, id: JobId, attempt: &mut Ended, unsaved: &str) {
        let paths = Vec::from_iter(self.jobs[&id].spec.result_paths());
        let needs_no_quotes = |it: char| it.is_alphanumeric() || "/._".contains(it);
        let path = match paths.as_slice() {
            [path] if path.chars().all(needs_no_quotes) => path.as_str(),
            _ => ".",
        };
        let remedy = format!(
            "'caprock task cp {} {path} DESTINATION' copies them while its sandbox exists",
            attempt.task
        );
        if !attempt.message.contains(unsaved) {
            attempt.message = format!("{}; {unsaved}", attempt.message);
        }
        attempt.message = format!("{}; {remedy}", attempt.message);
        let text = format!("{unsaved}; {remedy}");
        self.changes.unsaved(id, &attempt.task, text);
    }
}
