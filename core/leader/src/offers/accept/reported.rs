//! The tasks and operations that this leader has reported as rejected, by ACCEPT. Most rejections
//! happen before anything is logged, so the registry cannot answer a retry with them.

use std::collections::{BTreeMap, VecDeque};

use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::TaskStatus;
use prost::Message;

use super::operations::Failure;
use super::repeat::CallKey;
use crate::input::SessionId;

/// The memory for reports. The oldest ones are dropped first.
const BYTES_MAX: usize = 16 << 20;

/// The rejections of one ACCEPT.
#[derive(Debug)]
pub(super) struct Report {
    pub tasks: Vec<TaskStatus>,
    pub operations: Vec<Failure>,
    /// The stream on which they were last sent, if the framework had one.
    pub stream: Option<SessionId>,
}

impl Report {
    fn bytes(&self) -> usize {
        let tasks = self.tasks.iter();
        let tasks = tasks.map(|status| size_of_val(status) + status.encoded_len());
        let operations = self.operations.iter();
        let operations = operations.map(|it| size_of_val(it) + it.1.encoded_len());
        tasks.chain(operations).sum()
    }
}

/// The reports of recent calls, bounded in size and age.
#[derive(Debug, Default)]
pub(super) struct Reports {
    by_call: BTreeMap<CallKey, Report>,
    order: VecDeque<(Millis, CallKey)>,
    bytes: usize,
}

impl Reports {
    pub fn get_mut(&mut self, key: &CallKey) -> Option<&mut Report> {
        self.by_call.get_mut(key)
    }

    /// Keeps the first report of a call, unless it is empty.
    pub fn insert(&mut self, now: Millis, key: CallKey, report: Report) {
        let bytes = report.bytes();
        if bytes == 0 || bytes > BYTES_MAX || self.by_call.contains_key(&key) {
            return;
        }
        self.bytes += bytes;
        self.order.push_back((now, key.clone()));
        self.by_call.insert(key, report);
        while self.bytes > BYTES_MAX {
            self.forget_oldest();
        }
    }

    pub fn expire(&mut self, now: Millis, window: DurationMs) {
        while self.order.front().is_some_and(|(at, _)| *at + window < now) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let oldest = self.order.pop_front();
        let report = oldest.and_then(|(_, key)| self.by_call.remove(&key));
        self.bytes -= report.map_or(0, |report| report.bytes());
        // No report is empty. With a count that is too high, `insert` might never return.
        assert_eq!(
            self.bytes == 0,
            self.by_call.is_empty(),
            "the size of the reports is wrong"
        );
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::scheduler::call::Accept;

    use super::*;

    #[test]
    fn reports_are_bounded_in_size_and_age() {
        let key = |number: i64| CallKey::new(&"f".into(), &number.to_string(), &Accept::default());
        let mut reports = Reports::default();
        for number in 0..4 {
            let status = TaskStatus {
                message: Some("x".repeat(BYTES_MAX / 4)),
                ..TaskStatus::default()
            };
            let report = Report {
                tasks: vec![status],
                operations: Vec::new(),
                stream: None,
            };
            reports.insert(Millis(number), key(number), report);
        }
        assert!(reports.by_call.keys().eq(&[1, 2, 3].map(key)));
        reports.expire(Millis(13), DurationMs(10));
        assert!(reports.by_call.keys().eq(&[key(3)]));
        reports.expire(Millis(14), DurationMs(10));
        assert_eq!(reports.bytes, 0);
    }
}
