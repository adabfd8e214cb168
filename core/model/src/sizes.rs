//! Limits in bytes on everything that enters the cluster, and the quota of the replicated state.
//!
//! Sizes are those of the protobuf encoding, so they do not depend on the protocol that a client
//! uses. Requests over a limit are refused. Statuses are shortened instead, because a refused
//! status would lose the end of a task.

use std::borrow::Cow;

use caprock_proto::caprock::session::Attach;
use caprock_proto::mesos::v1::{CommandInfo, ExecutorInfo, TaskInfo, TaskStatus};
use prost::Message;
use prost::bytes::Bytes;

use crate::account::{Share, Work};
use crate::faults::{self, Fault};

/// Anything larger than this yields to ordinary messages when a queue of the leader fills up.
pub const LARGE_BYTES: usize = 64 << 10;
/// The size of texts that are kept or repeated for many tasks.
pub const SHORT_TEXT_BYTES: usize = 4 << 10;
/// The maximum size of each ID in a status. Valid IDs have at most half of it.
const ID_BYTES_MAX: usize = 512;
/// The part of a status that is reserved for its message.
const MESSAGE_BYTES_MIN: usize = 512;
/// An upper bound of the tag and the length of a protobuf field.
const FIELD_BYTES: usize = 8;

/// The limits that flags set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimits {
    /// `--max-info-size`: the description of a framework or an agent, a reservation or a volume.
    pub info: usize,
    /// `--max-task-size`: a task with its executor, or a whole task group.
    pub task: usize,
    /// `--max-status-size`: a status without its data.
    pub status: usize,
    /// `--max-message-size`: the data of a message or a status.
    pub message: usize,
    /// `--max-queue-size`: each of the leader's queues.
    pub queue: usize,
    /// `--max-state-size`: the quota of the replicated state.
    pub state: usize,
}

impl Default for SizeLimits {
    fn default() -> Self {
        Self {
            info: 1 << 20,
            task: 16 << 20,
            status: 256 << 10,
            message: 32 << 20,
            queue: 64 << 20,
            state: 512 << 20,
        }
    }
}

/// The error for an object that exceeds a limit. A retry cannot succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} has {size} bytes, more than the limit of {limit} ({remedy})")]
pub struct TooLarge {
    what: &'static str,
    size: usize,
    limit: usize,
    remedy: &'static str,
}

/// Returns the size of a message, as all limits measure it.
pub fn of(message: &impl Message) -> usize {
    message.encoded_len()
}

/// Checks a size. `remedy` names the flag that sets the limit, or says what to do.
pub fn check(
    what: &'static str,
    size: usize,
    limit: usize,
    remedy: &'static str,
) -> Result<(), TooLarge> {
    match size <= limit {
        true => Ok(()),
        false => Err(TooLarge {
            what,
            size,
            limit,
            remedy,
        }),
    }
}

impl SizeLimits {
    /// Checks a description that replaces one of `stored` bytes. It may always keep its size, so
    /// that a lower limit does not lock out an existing framework or agent.
    pub fn check_info(
        &self,
        what: &'static str,
        size: usize,
        stored: usize,
    ) -> Result<(), TooLarge> {
        if faults::is(Fault::KeepHugeInfos) {
            return Ok(());
        }
        check(what, size, self.info.max(stored), "--max-info-size")
    }

    /// Checks a task or a task group.
    pub fn check_task(&self, what: &'static str, size: usize) -> Result<(), TooLarge> {
        check(what, size, self.task, "--max-task-size")
    }

    /// Checks the data of a message between a scheduler and an executor.
    pub fn check_message(&self, data: &[u8]) -> Result<(), TooLarge> {
        check("Message", data.len(), self.message, "--max-message-size")
    }

    /// Shortens a status to the limits, and returns whether it was changed. Its message says what
    /// was removed.
    pub fn fit_status(&self, status: &mut TaskStatus) -> bool {
        if faults::is(Fault::KeepHugeStatuses) {
            return false;
        }
        let excess = status.data.take_if(|data| data.len() > self.message);
        if let Some(data) = &excess {
            let note = format!(
                " [data of {} bytes removed: --max-message-size]",
                data.len()
            );
            status.message.get_or_insert_default().push_str(&note);
        }
        let is_changed = shorten_status(status, self.status) || excess.is_some();
        if is_changed {
            // Decoded bytes would keep the whole oversized buffer in memory.
            for bytes in [&mut status.uuid, &mut status.data].into_iter().flatten() {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
        is_changed
    }

    /// Shortens the statuses in an agent's report. Their data is sent with the updates instead.
    pub fn fit_report(&self, attach: &mut Attach) {
        for task in &mut attach.tasks {
            let statuses = [&mut task.latest_status, &mut task.sent_status];
            for status in statuses.into_iter().flatten() {
                status.data = None;
                self.fit_status(status);
            }
        }
    }
}

/// Returns whether the IDs of a status could belong to a task. They cannot be shortened.
pub fn has_plausible_ids(status: &TaskStatus) -> bool {
    let sizes = [
        Some(status.task_id.value.len()),
        status.executor_id.as_ref().map(|id| id.value.len()),
        status.agent_id.as_ref().map(|id| id.value.len()),
        status.uuid.as_ref().map(Bytes::len),
    ];
    sizes.into_iter().flatten().all(|size| size <= ID_BYTES_MAX)
}

/// Shortens a status to `limit` bytes besides its data, and returns whether it was changed. Fields
/// other than the message are removed only if truncating the message is not enough.
pub fn shorten_status(status: &mut TaskStatus, limit: usize) -> bool {
    let data = status.data.take();
    let is_too_large = status.encoded_len() > limit;
    if is_too_large {
        let mut message = status.message.take().unwrap_or_default();
        let is_crowded = |status: &TaskStatus| status.encoded_len() + MESSAGE_BYTES_MIN > limit;
        if is_crowded(status) && status.labels.take().is_some() {
            message.push_str(" [labels removed: too large]");
        }
        if is_crowded(status) && status.limitation.take().is_some() {
            message.push_str(" [limitation removed: too large]");
        }
        if is_crowded(status) && status.container_status.take().is_some() {
            message.push_str(" [container_status removed: too large]");
        }
        let space = limit.saturating_sub(status.encoded_len() + FIELD_BYTES);
        status.message = Some(truncated(&message, space).into_owned());
    }
    status.data = data;
    is_too_large
}

/// Shortens a text to `limit` bytes. It keeps both ends, because output usually ends with the
/// error.
pub fn truncated(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return Cow::Borrowed(text);
    }
    let mark = format!(" [... truncated from {} bytes ...] ", text.len());
    let half = limit.saturating_sub(mark.len()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    Cow::Owned(format!("{start}{mark}{end}"))
}

/// Returns a task without the input that only its launch needs. Everything that an API of the
/// master shows is kept.
pub fn without_input(task: TaskInfo) -> TaskInfo {
    let user_of = |command: CommandInfo| CommandInfo {
        user: command.user,
        ..CommandInfo::default()
    };
    let executor = task.executor.map(|executor| ExecutorInfo {
        r#type: executor.r#type,
        executor_id: executor.executor_id,
        command: executor.command.map(user_of),
        ..ExecutorInfo::default()
    });
    TaskInfo {
        data: None,
        check: None,
        command: task.command.map(user_of),
        executor,
        ..task
    }
}

/// The error for a request that does not fit into its owner's share of the state. It names no other
/// owner, because the caller may not be allowed to see them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the owner '{owner}' holds {} bytes of the cluster's state, and {size} more would exceed its \
     share while all owners hold {} and the quota is {} (--max-state-size): kill tasks, cancel \
     jobs or raise the quota",
    .share.own, .share.used, .share.limit
)]
pub struct StateFull {
    owner: String,
    share: Share,
    size: usize,
}

/// Checks whether an owner may add this many bytes to the state.
pub fn admit(owner: &str, share: Share, size: usize, work: Work) -> Result<(), StateFull> {
    let own = match faults::is(Fault::WithholdReserve) {
        true => share.used,
        false => share.own,
    };
    if (Share { own, ..share }).fits(size, work) || faults::is(Fault::IgnoreStateQuota) {
        return Ok(());
    }
    let owner = truncated(owner, ID_BYTES_MAX).escape_debug().to_string();
    Err(StateFull { owner, share, size })
}

/// Returns whether the state is so full that its largest owner is refused, or soon will be. The
/// state may never reach its quota, because a request has to fit as a whole.
pub fn is_nearly_full(used: usize, quota: usize) -> bool {
    used >= quota - quota / 10
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::{Label, Labels, TaskState};
    use proptest::prelude::*;

    use super::*;

    const LIMITS: SizeLimits = SizeLimits {
        info: 100,
        task: 100,
        status: 4_096,
        message: 1_000,
        queue: 100,
        state: 100,
    };

    fn status(message: String, label: usize, data: usize) -> TaskStatus {
        let labels = vec![Label {
            key: "k".repeat(label),
            value: None,
        }];
        TaskStatus {
            task_id: "t".into(),
            state: TaskState::TaskFailed.into(),
            uuid: Some("0123456789abcdef".into()),
            message: Some(message),
            labels: Some(Labels { labels }),
            data: Some(vec![0; data].into()),
            ..TaskStatus::default()
        }
    }

    fn size(status: &TaskStatus) -> usize {
        let mut status = status.clone();
        status.data = None;
        status.encoded_len()
    }

    #[test]
    fn status_at_the_limits_is_unchanged_and_one_more_byte_is_not() {
        let spare = LIMITS.status - size(&status("m".repeat(1_000), 1, 0));
        let fits = |message: usize, data| {
            let mut status = status("m".repeat(message), 1, data);
            !LIMITS.fit_status(&mut status)
        };
        assert!(fits(1_000 + spare, LIMITS.message));
        assert!(!fits(1_001 + spare, LIMITS.message));
        assert!(!fits(1, LIMITS.message + 1));
    }

    #[test]
    fn shortened_status_keeps_both_ends_of_its_message_and_names_what_was_removed() {
        let mut long = status(format!("start{}end", "é".repeat(9_000)), 1, 1);
        LIMITS.fit_status(&mut long);
        let message = long.message();
        assert!(message.starts_with("starté") && message.ends_with("éend"));
        assert!(message.contains("truncated from 18008 bytes") && long.labels.is_some());

        let mut heavy = status("failed".to_owned(), 5_000, 2_000);
        LIMITS.fit_status(&mut heavy);
        assert_eq!(
            heavy.message(),
            "failed [data of 2000 bytes removed: --max-message-size] [labels removed: too large]"
        );
    }

    proptest! {
        #[test]
        fn any_status_fits_after_one_pass_and_keeps_its_identity(
            letter in any::<char>(),
            (letters, label, data) in (0..5_000_usize, 0..6_000_usize, 0..2_000_usize),
        ) {
            let before = status(letter.to_string().repeat(letters), label, data);
            let mut after = before.clone();
            LIMITS.fit_status(&mut after);
            prop_assert!(size(&after) <= LIMITS.status);
            prop_assert!(!LIMITS.fit_status(&mut after));
            prop_assert_eq!((after.state, after.uuid), (before.state, before.uuid));
        }
    }
}
