//! Schedulers behind a component, such as a gateway, that hides reconnects. With every SUBSCRIBE
//! the component sends its view of what the scheduler knows. The scheduler reconciles only launches
//! whose ACCEPT was not confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_leader::RequestId;
use caprock_model::scheduler_view::{self, TrackedView};
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::scheduler::{Call, Event};

use crate::oracle::views::Beliefs;

/// The component and what its scheduler has learned.
#[derive(Debug, Default)]
pub struct Transparent {
    view: TrackedView,
    /// The launches of unanswered calls on the current stream.
    in_flight: BTreeMap<RequestId, SchedulerView>,
    /// Tasks whose ACCEPT was answered with success before the next SUBSCRIBE.
    pub confirmed: BTreeSet<String>,
    pub beliefs: Beliefs,
    /// Whether the leader has rejected the last summary.
    pub needs_whole_view: bool,
}

impl Transparent {
    /// Returns the view to send with a SUBSCRIBE. The simulation does not resend calls, so the
    /// launches of unanswered calls are withdrawn from the view.
    pub fn resume(&mut self) -> Arc<SchedulerView> {
        for launches in std::mem::take(&mut self.in_flight).values() {
            self.view.withdraw(launches);
        }
        let summary = self.view.summary().filter(|_| !self.needs_whole_view);
        Arc::new(summary.unwrap_or_else(|| self.view.as_proto().clone()))
    }

    pub fn note_call(&mut self, request: RequestId, call: &Call) {
        let launches = scheduler_view::launches(call, None);
        if !scheduler_view::is_empty(&launches) {
            self.view.begin(&launches);
            self.in_flight.insert(request, launches);
        }
    }

    pub fn note_answer(&mut self, request: RequestId, is_accepted: bool) {
        let Some(launches) = self.in_flight.remove(&request) else {
            return;
        };
        if is_accepted {
            self.view.confirm(&launches);
            self.beliefs.note_launches(&launches);
            self.confirmed.extend(launches.tasks.into_keys());
        } else {
            self.view.withdraw(&launches);
        }
    }

    pub fn note_event(&mut self, event: &Event) {
        self.view.note_event(event);
        self.needs_whole_view &= !scheduler_view::is_baseline(event);
        self.beliefs.note_event(event);
    }
}
