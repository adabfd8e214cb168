//! A resumed stream receives the events that its scheduler missed, and no others.

use std::sync::Arc;

use caprock_leader::{AgentSessionId, Caller, Input, Reply};
use caprock_model::scheduler_view::{TrackedView, is_baseline, launches};
use caprock_proto::caprock::session::{ExecutorExited, from_agent};
use caprock_proto::mesos::v1::framework_info::capability::Type::PartitionAware;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use caprock_proto::mesos::v1::{
    CommandInfo, ExecutorInfo, FrameworkInfo, Offer, TaskState, master, resource,
};

use crate::harness::{AGENT, Harness, Scheduler, framework_info, launch, resources, task};

const NOTHING: [&str; 0] = [];

/// A leader with one agent, and a scheduler behind a component, such as a gateway, that hides
/// reconnects from it.
struct Rig {
    harness: Harness,
    agent: AgentSessionId,
    info: FrameworkInfo,
    scheduler: Scheduler,
    view: TrackedView,
    offer: Offer,
}

fn subscribe(harness: &mut Harness, info: &FrameworkInfo, caller: Caller) -> Scheduler {
    let subscribe = call::Subscribe {
        framework_info: info.clone(),
        ..call::Subscribe::default()
    };
    harness.subscribe_by(caller, subscribe)
}

fn caller(key: &str, view: &TrackedView, resumes: bool) -> Caller {
    Caller {
        idempotency_key: Some(key.to_owned()),
        view: Some(Arc::new(view.as_proto().clone())),
        resumes,
        ..Caller::default()
    }
}

fn describe(event: &Event) -> Option<String> {
    if let Some(update) = &event.update {
        let status = &update.status;
        return Some(format!("{} {:?}", status.task_id.value, status.state()));
    }
    if let Some(update) = &event.update_operation_status {
        return Some(format!("{:?}", update.status.state()));
    }
    if let Some(error) = &event.error {
        return Some(error.message.clone());
    }
    Some(match event.failure.as_ref()?.status {
        Some(status) => format!("executor failure {status}"),
        None => "agent failure".to_owned(),
    })
}

impl Rig {
    fn new(partition_aware: bool) -> Self {
        let mut harness = Harness::new();
        let agent = harness.agent_as("r1", "", AGENT);
        let mut info = FrameworkInfo {
            failover_timeout: Some(1e6),
            checkpoint: Some(true),
            role: Some("web".to_owned()),
            ..framework_info(&[PartitionAware][..usize::from(partition_aware)])
        };
        let view = TrackedView::default();
        let scheduler = subscribe(&mut harness, &info, caller("first", &view, false));
        info.id = Some(scheduler.id.as_str().into());
        harness.pass(2);
        let offer = harness.offers(scheduler.session).remove(0);
        let mut rig = Self {
            harness,
            agent,
            info,
            scheduler,
            view,
            offer,
        };
        assert_eq!(rig.deliver(), NOTHING);
        rig
    }

    /// Sets up the same cluster with the running task `t`, whose executor is `e`.
    fn running(partition_aware: bool) -> Self {
        let mut rig = Self::new(partition_aware);
        let mut task = task("t", &rig.offer, "cpus:1;mem:32");
        task.command = None;
        task.executor = Some(ExecutorInfo {
            executor_id: "e".into(),
            command: Some(CommandInfo {
                value: Some("true".to_owned()),
                ..CommandInfo::default()
            }),
            resources: resources("cpus:0.1;mem:32"),
            ..ExecutorInfo::default()
        });
        rig.accept(launch(vec![task]));
        let whose = (rig.scheduler.id.as_str(), "t");
        rig.harness
            .update(rig.agent, whose, TaskState::TaskRunning, "u1");
        assert_eq!(rig.deliver(), ["t TaskRunning"]);
        rig
    }

    fn accept(&mut self, operation: Operation) {
        let call = Call {
            r#type: Some(call::Type::Accept as i32),
            accept: Some(call::Accept {
                offer_ids: vec![self.offer.id.clone()],
                operations: vec![operation],
                filters: None,
            }),
            ..Call::default()
        };
        let launches = launches(&call, Some(&self.offer.agent_id));
        self.view.begin(&launches);
        let reply = self.harness.call(&self.scheduler, call::Type::Accept, call);
        assert_eq!(reply, Reply::Accepted);
        self.view.confirm(&launches);
    }

    /// Passes the events of the stream through the view, and describes them.
    fn deliver(&mut self) -> Vec<String> {
        let events = self.harness.events(self.scheduler.session);
        self.harness.take();
        for event in &events {
            self.view.note_event(event);
        }
        events.iter().filter_map(|event| describe(event)).collect()
    }

    /// Discards the undelivered events, and resumes the stream.
    fn resume(&mut self) -> Vec<String> {
        self.harness
            .step(Input::SessionClosed(self.scheduler.session));
        let caller = caller("first", &self.view, true);
        let session = subscribe(&mut self.harness, &self.info, caller).session;
        self.scheduler.session = session;
        self.deliver()
    }

    /// Resumes at a new leader with a summary. Returns `None` if the leader needs the whole view.
    fn resume_with_summary(&mut self) -> Option<Vec<String>> {
        self.harness.elect();
        let caller = Caller {
            view: self.view.summary().map(Arc::new),
            ..caller("first", &self.view, true)
        };
        let resumed = subscribe(&mut self.harness, &self.info, caller);
        self.scheduler.session = resumed.session;
        (!resumed.id.is_empty()).then(|| self.deliver())
    }

    fn mark_gone(&mut self) {
        let agent_id = self.offer.agent_id.clone();
        let call = master::Call {
            r#type: Some(master::call::Type::MarkAgentGone as i32),
            mark_agent_gone: Some(master::call::MarkAgentGone { agent_id }),
            ..master::Call::default()
        };
        self.harness.operate(None, call);
    }

    fn lose_agent(&mut self) {
        self.harness.elect();
        self.harness.pass(700_000);
        assert_eq!(self.harness.unreachable_agents(), 1);
    }

    fn attach(&mut self) {
        self.agent = self
            .harness
            .agent_as("r1", &self.offer.agent_id.value, AGENT);
    }
}

#[test]
fn resumed_stream_receives_nothing_if_nothing_changed() {
    let mut rig = Rig::running(true);
    assert_eq!(rig.resume(), NOTHING);
    rig.harness.elect();
    assert_eq!(rig.resume(), NOTHING);
}

#[test]
fn agent_marked_gone_during_a_reconnect_is_reported_once() {
    for (partition_aware, update) in [(true, "t TaskGoneByOperator"), (false, "t TaskLost")] {
        let mut rig = Rig::running(partition_aware);
        rig.harness.elect();
        rig.mark_gone();
        rig.harness.elect();
        assert_eq!(rig.resume(), [update, "agent failure"]);
        assert_eq!(rig.resume(), NOTHING);
    }
}

#[test]
fn unreachable_agent_and_its_return_are_reported() {
    for (partition_aware, update) in [(true, "t TaskUnreachable"), (false, "t TaskLost")] {
        let mut rig = Rig::running(partition_aware);
        rig.lose_agent();
        assert_eq!(rig.resume(), [update, "agent failure"]);
        assert_eq!(rig.resume(), NOTHING);
        rig.attach();
        assert_eq!(rig.resume(), ["executor failure -1", "t TaskRunning"]);
        assert_eq!(rig.resume(), NOTHING);
    }
}

#[test]
fn outage_that_ended_during_a_reconnect_is_replayed() {
    let mut rig = Rig::running(true);
    rig.lose_agent();
    rig.attach();
    let mut events = rig.resume();
    events.retain(|event| !event.starts_with("executor"));
    let expected = ["t TaskUnreachable", "agent failure", "t TaskRunning"];
    assert_eq!(events, expected);
    assert_eq!(rig.resume(), NOTHING);
}

#[test]
fn result_is_not_lost_when_the_agent_is_removed_before_it_is_delivered() {
    let mut rig = Rig::running(true);
    let whose = (rig.scheduler.id.as_str(), "t");
    rig.harness
        .update(rig.agent, whose, TaskState::TaskFinished, "u2");
    rig.mark_gone();
    assert_eq!(rig.resume(), ["t TaskFinished", "agent failure"]);
}

#[test]
fn result_is_not_lost_when_the_agent_is_lost_after_the_reconnect() {
    for (is_gone, loss) in [(true, "t TaskGoneByOperator"), (false, "t TaskUnreachable")] {
        let mut rig = Rig::running(true);
        let whose = (rig.scheduler.id.as_str(), "t");
        rig.harness
            .update(rig.agent, whose, TaskState::TaskFinished, "u2");
        rig.harness.elect();
        assert_eq!(rig.resume(), NOTHING);
        match is_gone {
            true => rig.mark_gone(),
            false => rig.harness.pass(700_000),
        }
        assert_eq!(rig.deliver(), ["t TaskFinished", loss, "agent failure"]);
    }
}

#[test]
fn result_is_not_lost_when_the_outcome_of_the_removal_is_unknown() {
    let mut rig = Rig::running(true);
    let whose = (rig.scheduler.id.as_str(), "t");
    rig.harness
        .update(rig.agent, whose, TaskState::TaskFinished, "u2");
    rig.harness.elect();
    assert_eq!(rig.resume(), NOTHING);
    rig.harness.answers_are_lost = true;
    rig.mark_gone();
    assert_eq!(rig.deliver(), ["t TaskFinished", "agent failure"]);
}

#[test]
fn result_is_not_repeated_on_an_unbroken_stream() {
    let mut rig = Rig::running(true);
    let whose = (rig.scheduler.id.as_str(), "t");
    rig.harness
        .update(rig.agent, whose, TaskState::TaskFinished, "u2");
    assert_eq!(rig.deliver(), ["t TaskFinished"]);
    rig.mark_gone();
    assert_eq!(rig.deliver(), ["t TaskGoneByOperator", "agent failure"]);
}

#[test]
fn tasks_of_a_previous_scheduler_are_tracked_and_old_failures_are_not_repeated() {
    let mut rig = Rig::running(true);
    let other = rig.harness.agent_as("r2", "", AGENT);
    let unregister = from_agent::Message::Unregister(Default::default());
    rig.harness.receive(other, unregister);
    assert_eq!(rig.deliver(), ["agent failure"]);
    rig.view = TrackedView::default();
    assert_eq!(rig.resume(), NOTHING);
    rig.mark_gone();
    assert_eq!(rig.resume(), ["t TaskGoneByOperator", "agent failure"]);
}

#[test]
fn executor_exit_is_reported_with_its_status() {
    let mut rig = Rig::running(true);
    let exited = from_agent::Message::ExecutorExited(ExecutorExited {
        framework_id: rig.scheduler.id.clone(),
        executor_id: "e".to_owned(),
        wait_status: 9,
    });
    rig.harness.receive(rig.agent, exited);
    assert_eq!(rig.resume(), ["executor failure 9"]);
    assert_eq!(rig.resume(), NOTHING);
}

#[test]
fn executor_that_exited_while_there_was_no_leader_is_reported() {
    let mut rig = Rig::running(true);
    rig.harness.elect();
    assert_eq!(rig.resume(), NOTHING);
    rig.attach();
    assert_eq!(rig.deliver(), ["executor failure -1"]);
}

#[test]
fn lost_rejection_is_reported_when_the_agent_has_attached() {
    let mut rig = Rig::new(true);
    rig.accept(launch(vec![task("t", &rig.offer, "cpus:100")]));
    rig.harness.elect();
    assert_eq!(rig.resume(), NOTHING);
    rig.attach();
    rig.harness.pass(1_100);
    assert_eq!(rig.deliver(), ["t TaskDropped"]);
}

#[test]
fn launch_that_will_be_sent_again_is_not_reported_as_dropped() {
    let mut rig = Rig::new(true);
    let call = Call {
        r#type: Some(call::Type::Accept as i32),
        accept: Some(call::Accept {
            operations: vec![launch(vec![task("t", &rig.offer, "cpus:1")])],
            ..call::Accept::default()
        }),
        ..Call::default()
    };
    rig.view.begin(&launches(&call, None));
    assert_eq!(rig.resume(), NOTHING);
    rig.view.confirm(&launches(&call, None));
    assert_eq!(rig.resume(), ["t TaskDropped"]);
}

#[test]
fn operation_states_are_reported() {
    let mut rig = Rig::new(true);
    let mut reserved = resources("cpus:1");
    reserved[0].reservations = vec![resource::ReservationInfo {
        r#type: Some(resource::reservation_info::Type::Dynamic as i32),
        role: Some("web".to_owned()),
        ..resource::ReservationInfo::default()
    }];
    rig.accept(Operation {
        r#type: Some(operation::Type::Reserve as i32),
        id: Some("op".into()),
        reserve: Some(operation::Reserve {
            resources: reserved,
            ..operation::Reserve::default()
        }),
        ..Operation::default()
    });
    assert_eq!(rig.resume(), NOTHING);
    rig.lose_agent();
    assert_eq!(rig.resume(), ["OperationUnreachable", "agent failure"]);
    rig.mark_gone();
    assert_eq!(rig.resume(), ["OperationGoneByOperator"]);
}

#[test]
fn removal_whose_outcome_is_unknown_is_reported_on_an_open_stream() {
    let mut rig = Rig::running(true);
    rig.harness.answers_are_lost = true;
    rig.mark_gone();
    assert_eq!(rig.deliver(), ["t TaskGoneByOperator", "agent failure"]);
}

#[test]
fn superseded_scheduler_is_fenced_even_if_it_reaches_a_new_leader_first() {
    let mut rig = Rig::new(true);
    let view = TrackedView::default();
    subscribe(&mut rig.harness, &rig.info, caller("second", &view, false));
    rig.harness.elect();
    assert_eq!(rig.resume(), ["Framework failed over"]);
    let second = subscribe(&mut rig.harness, &rig.info, caller("second", &view, true));
    assert_eq!(second.id, rig.scheduler.id);
}

#[test]
fn scheduler_without_a_view_receives_no_baseline() {
    let mut rig = Rig::running(true);
    let plain = subscribe(&mut rig.harness, &rig.info, Caller::default());
    let events = rig.harness.events(plain.session);
    assert!(!events.is_empty() && !events.iter().any(|event| is_baseline(event)));
}

#[test]
fn summary_is_enough_whether_or_not_an_update_in_flight_was_delivered() {
    for state in [
        TaskState::TaskRunning,
        TaskState::TaskKilling,
        TaskState::TaskFinished,
    ] {
        for is_delivered in [false, true] {
            let mut rig = Rig::running(true);
            assert!(rig.view.summary().unwrap().tasks.is_empty());
            rig.harness
                .update(rig.agent, (rig.scheduler.id.as_str(), "t"), state, "u2");
            if is_delivered {
                rig.deliver();
            }
            assert_eq!(rig.resume_with_summary(), Some(Vec::new()), "{state:?}");
        }
    }
}

#[test]
fn summary_is_rejected_if_a_running_task_is_gone() {
    let mut rig = Rig::running(true);
    rig.mark_gone();
    assert_eq!(rig.resume_with_summary(), None);
    assert_eq!(rig.resume(), ["t TaskGoneByOperator", "agent failure"]);
    assert_eq!(rig.resume_with_summary(), Some(Vec::new()));
}
