//! Keeps the agent's messages within the limits, and expands launches that omit their framework.

use caprock_model::log_line::LogLine;
use caprock_model::sizes::{SHORT_TEXT_BYTES, shorten_status, without_input};
use caprock_model::{ExecutorId, FrameworkId};
use caprock_proto::caprock::session::{Attach, Order, order};
use caprock_proto::mesos::v1::TaskStatus;
use prost::Message;

use crate::agent::Agent;
use crate::input::LinkId;

/// A larger report is sent without the input of its tasks. Masters accept twice this size.
const REPORT_BYTES_MAX: usize = 128 << 20;

impl Agent {
    /// Shortens an executor's status before it is stored.
    pub(crate) fn fit_status(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        status: &mut TaskStatus,
    ) {
        if self.config.sizes.fit_status(status) {
            let line = LogLine::warn("shortened an oversized status update").framework(framework);
            self.log(line.executor(executor));
        }
    }

    /// Shortens a full report. The leader needs a task's input only to launch it.
    pub(crate) fn fit_report(&self, mut report: Attach) -> Attach {
        self.config.sizes.fit_report(&mut report);
        if report.encoded_len() > REPORT_BYTES_MAX {
            for task in &mut report.tasks {
                task.info = task.info.take().map(without_input);
                let statuses = [&mut task.latest_status, &mut task.sent_status];
                for status in statuses.into_iter().flatten() {
                    shorten_status(status, SHORT_TEXT_BYTES);
                }
            }
        }
        report
    }

    /// Remembers the framework of a launch, or fills it in from the previous one. This must see
    /// every order on the link, including those that the fence then refuses.
    pub(crate) fn expand_launch(&mut self, link: LinkId, order: &mut Order) {
        let framework = match &mut order.order {
            Some(order::Order::Launch(launch)) => &mut launch.framework,
            Some(order::Order::LaunchGroup(launch)) => &mut launch.framework,
            _ => return,
        };
        let Some(link) = self.links.get_mut(&link) else {
            return;
        };
        match framework.is_some() {
            true => link.last_framework.clone_from(framework),
            false => framework.clone_from(&link.last_framework),
        }
    }
}
