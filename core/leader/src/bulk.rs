//! Feeds large launches to the log a few at a time, so that the small entries of other frameworks
//! can pass them. The log commits in order, and an entry would otherwise wait for every megabyte
//! that was proposed before it.
//!
//! Only launches wait here, and they keep their order. Any other entry passes them if it cannot
//! depend on them. Otherwise it first sends them all to the log.

use std::collections::{BTreeMap, VecDeque};

use caprock_proto::caprock::registry::{Entry, entry::Command};
use caprock_proto::mesos::v1::FrameworkInfo;

use crate::context::StepContext;
use crate::effect::Effect;
use crate::input::ProposalId;

/// A launch is large from this fraction of `Config::bulk_bytes`.
const LARGE_DIVISOR: usize = 4;
/// The window grows so that a backlog needs about this many commits. Without that, a large ACCEPT
/// would take too long if the masters are far apart.
const COMMITS_PER_BACKLOG: usize = 32;

/// The launches that wait for the log, and the large ones that are on their way.
#[derive(Debug, Default)]
pub(crate) struct Bulk {
    waiting: VecDeque<Waiting>,
    /// The number of waiting launches of each framework.
    frameworks: BTreeMap<String, usize>,
    waiting_bytes: usize,
    /// The maximum of `waiting_bytes` since no launch was waiting.
    backlog: usize,
    /// The sizes of the large launches that the log has, and their sum.
    sent: BTreeMap<ProposalId, usize>,
    sent_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    proposal: ProposalId,
    framework: String,
    entry: Box<Entry>,
    /// The size of a large launch, and 0 for a small one.
    size: usize,
}

impl Bulk {
    /// Sends an entry of this size to the log, now or later.
    pub fn submit(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        entry: Box<Entry>,
        size: usize,
    ) {
        let is_large = size > cx.config.bulk_bytes / LARGE_DIVISOR;
        match &entry.command {
            Some(Command::Launch(launch)) if is_large || self.has_any_of(&launch.framework_id) => {
                let (framework, size) = (launch.framework_id.clone(), size * usize::from(is_large));
                *self.frameworks.entry(framework.clone()).or_default() += 1;
                self.waiting_bytes += size;
                self.backlog = self.backlog.max(self.waiting_bytes);
                self.waiting.push_back(Waiting {
                    proposal,
                    framework,
                    entry,
                    size,
                });
                return self.fill_window(cx);
            }
            Some(command) if self.may_pass(command) => {}
            _ => self.send_up_to(cx, usize::MAX),
        }
        cx.out.push(Effect::Propose { proposal, entry });
    }

    /// Records that a proposal has its result.
    pub fn ended(&mut self, cx: &mut StepContext<'_>, proposal: ProposalId) {
        if let Some(size) = self.sent.remove(&proposal) {
            self.sent_bytes -= size;
            self.fill_window(cx);
        }
    }

    fn has_any_of(&self, framework: &str) -> bool {
        self.frameworks.contains_key(framework)
    }

    /// Returns whether a command has the same meaning before and after the waiting launches.
    fn may_pass(&self, command: &Command) -> bool {
        fn id_of(info: Option<&FrameworkInfo>) -> Option<&String> {
            Some(&info?.id.as_ref()?.value)
        }
        let framework = match command {
            // No agent has heard of the waiting tasks, so updates are about other ones.
            Command::RecordUpdates(_)
            | Command::AcknowledgeTask(_)
            | Command::ReviveRoles(_)
            | Command::SuppressRoles(_)
            | Command::UpdateWeights(_) => return true,
            Command::Launch(it) => Some(&it.framework_id),
            Command::RequestKill(it) => Some(&it.framework_id),
            Command::ForgetExecutor(it) => it.executor.as_ref().map(|key| &key.framework_id),
            Command::SubscribeFramework(it) => id_of(it.info.as_ref()),
            Command::UpdateFramework(it) => id_of(it.info.as_ref()),
            Command::DisconnectFramework(it) => Some(&it.framework_id),
            Command::RemoveFramework(it) => Some(&it.framework_id),
            _ => None,
        };
        framework.is_some_and(|framework| !self.has_any_of(framework))
    }

    fn fill_window(&mut self, cx: &mut StepContext<'_>) {
        let window = self.backlog / COMMITS_PER_BACKLOG;
        self.send_up_to(cx, window.max(cx.config.bulk_bytes));
    }

    /// Sends launches while the log has at most `window` bytes of large ones, or only one.
    fn send_up_to(&mut self, cx: &mut StepContext<'_>, window: usize) {
        while let Some(size) = self.waiting.front().map(|next| next.size)
            && (size == 0 || self.sent.is_empty() || self.sent_bytes + size <= window)
            && let Some(next) = self.waiting.pop_front()
        {
            let (proposal, entry) = (next.proposal, next.entry);
            match self.frameworks.get_mut(&next.framework) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.frameworks.remove(&next.framework)),
            }
            if size > 0 {
                self.sent.insert(proposal, size);
                self.sent_bytes += size;
                self.waiting_bytes -= size;
            }
            cx.out.push(Effect::Propose { proposal, entry });
        }
        if self.waiting.is_empty() {
            self.backlog = 0;
        }
    }
}
