//! The order of a framework's SUBSCRIBE requests. They travel through different masters, so they
//! can reach the log in another order than their scheduler sent them in.

use std::sync::Arc;

use caprock_model::scheduler_view::MOVED;
use caprock_proto::caprock::registry::SubscribeAttempt;

use crate::framework::SCHEDULERS_MAX;

/// The reason why a SUBSCRIBE must not replace its framework's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// The same scheduler has subscribed with a later attempt.
    Moved,
    /// Another scheduler has taken the framework over.
    FailedOver,
}

impl Outdated {
    /// Returns the text of the ERROR event.
    pub fn text(self) -> &'static str {
        match self {
            Self::Moved => MOVED,
            Self::FailedOver => "Framework failed over",
        }
    }
}

/// The last attempt of each recent scheduler, the current one last. An empty attempt stands for the
/// schedulers that do not number theirs.
#[derive(Clone, Debug, Default)]
pub struct Attempts(pub(crate) Arc<[SubscribeAttempt]>);

impl Attempts {
    /// Returns why the attempt comes too late, if it does. An unknown scheduler passes: it may have
    /// subscribed after the snapshot that the registry was restored from.
    pub fn outdates(&self, attempt: &SubscribeAttempt) -> Option<Outdated> {
        let mut numbered = self.0.iter().filter(|it| !it.scheduler.is_empty());
        let known = numbered.find(|it| it.scheduler == attempt.scheduler)?;
        if attempt.number < known.number {
            return Some(Outdated::Moved);
        }
        // A gateway repeats the number when it retries the request or resumes its stream.
        let takes_over = attempt.number > known.number && !attempt.moves;
        (self.0.last() != Some(known) && !takes_over).then_some(Outdated::FailedOver)
    }

    /// Records an accepted attempt. An entry of an older revision has none, and may be from any
    /// scheduler, so the order is unknown after it.
    pub(crate) fn record(&mut self, attempt: Option<&SubscribeAttempt>) {
        let mut all = Vec::new();
        if let Some(attempt) = attempt {
            let others = self.0.iter().filter(|it| it.scheduler != attempt.scheduler);
            all.extend(others.cloned());
            if !(all.is_empty() && attempt.scheduler.is_empty()) {
                all.push(attempt.clone());
            }
        }
        self.0 = all[all.len().saturating_sub(SCHEDULERS_MAX)..].into();
    }
}
