//! Tests each size limit from both sides, and the quota of the state.

use std::collections::VecDeque;

use caprock_core_testing::leader::caller;
use caprock_leader::{AgentSessionId, Caller, Config, Effect, Input, ProposalFailure, Reply};
use caprock_model::sizes::{LARGE_BYTES, SizeLimits};
use caprock_proto::caprock::registry::{Entry, entry::Command};
use caprock_proto::caprock::session::{
    ExecutorMessage, ReportedFramework, ReportedTask, StatusUpdate, from_agent, from_master,
    order::Order,
};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::scheduler::{Call, call, event};
use caprock_proto::mesos::v1::{
    ExecutorInfo, FrameworkInfo, Offer, TaskGroupInfo, TaskInfo, TaskState, TaskStatus, WeightInfo,
    master, value,
};
use prost::Message;

use crate::harness::{AGENT, Harness, Scheduler, framework_info, launch, task};

const MB: usize = 1 << 20;

struct Setup {
    harness: Harness,
    agent: AgentSessionId,
    scheduler: Scheduler,
}

fn setup(change: impl FnOnce(&mut SizeLimits)) -> Setup {
    let mut config = Config::default();
    change(&mut config.sizes);
    let mut harness = Harness::with(config);
    let agent = harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    Setup {
        harness,
        agent,
        scheduler,
    }
}

/// Returns a task with exactly this size.
fn sized(id: &str, offer: &Offer, size: usize) -> TaskInfo {
    let mut task = task(id, offer, "cpus:0.1;mem:8");
    task.data = Some(vec![0; size].into());
    task.data = Some(vec![0; 2 * size - task.encoded_len()].into());
    assert_eq!(task.encoded_len(), size);
    task
}

impl Setup {
    /// Waits for an offer, and discards all earlier effects.
    fn offer(&mut self) -> Offer {
        self.harness.pass(1_100);
        let offer = self.harness.offers(self.scheduler.session).pop().unwrap();
        self.harness.take();
        offer
    }

    /// Launches tasks of these sizes, and returns the statuses of those that were refused.
    fn launch(&mut self, tasks: &[(&str, usize)]) -> Vec<TaskStatus> {
        let offer = self.offer();
        let tasks = tasks.iter().map(|(id, size)| sized(id, &offer, *size));
        let operations = vec![launch(tasks.collect())];
        let reply = self.harness.accept(&self.scheduler, &[&offer], operations);
        assert_eq!(reply, Reply::Accepted);
        self.harness.statuses(self.scheduler.session)
    }

    fn update(&mut self, task: &str, state: TaskState, bulk: TaskStatus) {
        let status = TaskStatus {
            task_id: task.into(),
            state: state.into(),
            uuid: Some(format!("{:x}uuid-4-uuid-123", state as u8).into()),
            ..bulk
        };
        let update = StatusUpdate {
            framework_id: self.scheduler.id.clone(),
            status: Some(status),
            latest_state: state.into(),
            ..StatusUpdate::default()
        };
        let update = from_agent::Message::Update(update);
        self.harness.receive(self.agent, update);
    }

    fn kill(&mut self, task: &str) -> Reply {
        let call = Call {
            kill: Some(call::Kill {
                task_id: task.into(),
                ..call::Kill::default()
            }),
            ..Call::default()
        };
        self.harness.call(&self.scheduler, call::Type::Kill, call)
    }

    fn send_accept(&mut self, key: &str, offer: &Offer, tasks: Vec<TaskInfo>) -> Option<Reply> {
        let caller = Caller {
            idempotency_key: Some(key.to_owned()),
            ..caller(self.scheduler.session)
        };
        let call = Call {
            r#type: Some(call::Type::Accept.into()),
            framework_id: Some(self.scheduler.id.as_str().into()),
            accept: Some(call::Accept {
                offer_ids: vec![offer.id.clone()],
                operations: vec![launch(tasks)],
                filters: None,
            }),
            ..Call::default()
        };
        let sent = self.harness.send_call(caller, call);
        self.harness.effects.iter().find_map(|effect| match effect {
            Effect::Reply { request, reply } if *request == sent => Some(reply.clone()),
            _ => None,
        })
    }

    fn tasks(&self) -> usize {
        let frameworks = self.harness.registry.frameworks();
        frameworks.map(|framework| framework.tasks.size()).sum()
    }
}

fn entries(harness: &Harness) -> Vec<&Entry> {
    let entries = harness.effects.iter().filter_map(|effect| match effect {
        Effect::Propose { entry, .. } => Some(&**entry),
        _ => None,
    });
    entries.collect()
}

fn says(reply: &Reply, text: &str) -> bool {
    format!("{reply:?}").contains(text)
}

#[test]
fn retried_accept_reports_a_rejection_once_per_stream_with_its_reason() {
    for is_logged in [false, true] {
        let mut setup = setup(|sizes| sizes.task = 2_000);
        let offer = setup.offer();
        let mut tasks = vec![sized("large", &offer, 2_001)];
        tasks.extend(is_logged.then(|| sized("small", &offer, 1_000)));
        let send = |setup: &mut Setup| {
            setup.harness.take();
            let reply = setup.send_accept("k", &offer, tasks.clone());
            assert_eq!(reply, Some(Reply::Accepted));
            let statuses = setup.harness.statuses(setup.scheduler.session).into_iter();
            Vec::from_iter(statuses.map(|it| (it.state(), it.task_id.value, it.message)))
        };
        let first = send(&mut setup);
        assert_eq!(first.len(), 1);
        assert!(first[0].2.as_ref().unwrap().contains("--max-task-size"));
        assert_eq!(send(&mut setup), []);
        for elects in [false, is_logged] {
            if elects {
                setup.harness.elect();
            }
            setup.scheduler = (setup.harness).resubscribe(&setup.scheduler, framework_info(&[]));
            assert_eq!(send(&mut setup), first);
            assert_eq!(send(&mut setup), []);
        }
    }
}

#[test]
fn oversized_task_fails_alone_and_names_the_flag() {
    let mut setup = setup(|limits| limits.task = 10_000);
    let refused = setup.launch(&[("fits", 10_000), ("large", 10_001), ("small", 1_000)]);
    let [status] = &refused[..] else {
        panic!("{refused:?}");
    };
    assert_eq!(status.state(), TaskState::TaskError);
    assert_eq!(
        status.message(),
        "Task has 10001 bytes, more than the limit of 10000 (--max-task-size)"
    );
    assert_eq!(setup.tasks(), 2);
}

#[test]
fn group_counts_its_executor_once_for_each_task() {
    let mut setup = setup(|limits| limits.task = 10_000);
    let offer = setup.offer();
    let tasks = ["a", "b", "c"].map(|id| task(id, &offer, "cpus:0.1;mem:8"));
    let group = Operation {
        r#type: Some(operation::Type::LaunchGroup.into()),
        launch_group: Some(operation::LaunchGroup {
            executor: ExecutorInfo {
                data: Some(vec![0; 3_000].into()),
                ..ExecutorInfo::default()
            },
            task_group: TaskGroupInfo {
                tasks: tasks.to_vec(),
            },
        }),
        ..Operation::default()
    };
    let harness = &mut setup.harness;
    harness.accept(&setup.scheduler, &[&offer], vec![group]);
    let refused = harness.statuses(setup.scheduler.session);
    assert_eq!(refused.len(), 3);
    assert!(refused[0].message().contains("--max-task-size"));
}

#[test]
fn large_launch_is_divided_and_a_retry_repeats_no_part() {
    let mut setup = setup(|_| {});
    let offer = setup.offer();
    let tasks = (0..10).map(|number| sized(&format!("t{number}"), &offer, MB));
    let tasks: Vec<TaskInfo> = tasks.collect();
    let reply = setup.send_accept("key", &offer, tasks.clone());
    assert_eq!(reply, Some(Reply::Accepted));
    let sizes = entries(&setup.harness).into_iter();
    let sizes: Vec<usize> = sizes.map(|entry| entry.encoded_len() / MB).collect();
    assert_eq!(sizes, [1; 10]);
    assert_eq!(setup.harness.orders(setup.agent).len(), 10);

    setup.harness.elect();
    setup.harness.take();
    let reply = setup.send_accept("key", &offer, tasks);
    assert_eq!(reply, Some(Reply::Accepted));
    assert_eq!((entries(&setup.harness).len(), setup.tasks()), (0, 10));
    assert_eq!(setup.harness.metric("master/tasks_lost"), 0.0);
}

#[test]
fn entry_that_the_log_cannot_take_fails_with_the_reason_and_is_not_retried() {
    let mut setup = setup(|_| {});
    let offer = setup.offer();
    setup.harness.held = Some(VecDeque::new());
    setup.send_accept("key", &offer, vec![sized("t", &offer, 1_000)]);
    let (proposal, _) = setup.harness.held.take().unwrap().remove(0).unwrap();
    let result = Err(ProposalFailure::TooLarge { size: 9, limit: 8 });
    setup.harness.step(Input::Applied { proposal, result });
    setup.harness.pass(2_000);
    let statuses = setup.harness.statuses(setup.scheduler.session);
    assert_eq!(statuses[0].state(), TaskState::TaskError);
    assert!(statuses[0].message().contains("for one log entry"));
    assert!(entries(&setup.harness).is_empty());
}

#[test]
fn oversized_status_from_an_older_agent_is_shortened_and_ends_its_task() {
    let mut setup = setup(|limits| limits.message = 1_000);
    setup.launch(&[("t", 1_000)]);
    setup.harness.take();
    let bulk = TaskStatus {
        message: Some("\u{fffd}".repeat(MB)),
        data: Some(vec![0; 1_001].into()),
        ..TaskStatus::default()
    };
    setup.update("t", TaskState::TaskFailed, bulk);
    assert!(entries(&setup.harness)[0].encoded_len() < 300 << 10);
    let status = setup.harness.statuses(setup.scheduler.session).remove(0);
    assert_eq!(status.state(), TaskState::TaskFailed);
    assert!(status.data.is_none() && status.message().ends_with("--max-message-size]"));
    assert_eq!(
        setup.harness.metric("caprock/limits/shortened_updates"),
        1.0
    );
}

#[test]
fn full_queues_turn_away_only_large_updates_and_calls() {
    let mut setup = setup(|limits| limits.queue = MB);
    setup.launch(&[("a", 1_000), ("b", 1_000), ("c", 1_000)]);
    let offer = setup.offer();
    setup.harness.held = Some(VecDeque::new());
    let large = TaskStatus {
        data: Some(vec![0; MB / 2].into()),
        ..TaskStatus::default()
    };
    setup.update("a", TaskState::TaskRunning, large.clone());
    setup.update("b", TaskState::TaskRunning, large.clone());
    setup.update("c", TaskState::TaskRunning, TaskStatus::default());
    let tasks = |id, size| vec![sized(id, &offer, size)];
    assert_eq!(setup.send_accept("1", &offer, tasks("d", MB)), None);
    let second = setup.send_accept("2", &offer, tasks("e", LARGE_BYTES));
    assert!(matches!(&second, Some(reply @ Reply::NoSpace(_)) if says(reply, "queue-size")));
    let small = setup.send_accept("3", &offer, tasks("f", 1_000));
    assert_eq!(small, Some(Reply::Accepted));

    while setup.harness.held.as_ref().is_some_and(|it| !it.is_empty()) {
        setup.harness.let_go();
    }
    setup.harness.held = None;
    setup.update("b", TaskState::TaskRunning, large);
    let statuses = setup.harness.statuses(setup.scheduler.session);
    let running = statuses.iter().filter(|it| it.uuid.is_some());
    let running: Vec<&str> = running.map(|it| it.task_id.value.as_str()).collect();
    assert_eq!(running, ["a", "c", "b"]);
}

#[test]
fn messages_and_ids_are_limited_in_both_directions() {
    let mut setup = setup(|limits| limits.message = 1_000);
    let agent_id = setup.offer().agent_id;
    for (size, delivered) in [(1_000, 1), (1_001, 0)] {
        let harness = &mut setup.harness;
        let call = Call {
            message: Some(call::Message {
                agent_id: agent_id.clone(),
                executor_id: "e".into(),
                data: vec![0; size].into(),
            }),
            ..Call::default()
        };
        let reply = harness.call(&setup.scheduler, call::Type::Message, call);
        assert_eq!(says(&reply, "--max-message-size"), delivered == 0);
        assert_eq!(harness.orders(setup.agent).len(), delivered);
        let message = from_agent::Message::ExecutorMessage(ExecutorMessage {
            framework_id: setup.scheduler.id.clone(),
            executor_id: "e".to_owned(),
            data: vec![0; size].into(),
        });
        harness.receive(setup.agent, message);
        assert_eq!(harness.events(setup.scheduler.session).len(), delivered);
        harness.take();
    }
    assert_eq!(setup.kill(&"t".repeat(4_090)), Reply::Accepted);
    assert!(says(&setup.kill(&"t".repeat(4_091)), "no valid ID"));
}

#[test]
fn status_with_an_oversized_id_is_dropped() {
    let mut setup = setup(|_| {});
    setup.launch(&[("t", 1_000)]);
    for (size, delivered) in [(513, 0), (512, 1)] {
        setup.harness.take();
        let status = TaskStatus {
            executor_id: Some("e".repeat(size).as_str().into()),
            ..TaskStatus::default()
        };
        setup.update("t", TaskState::TaskRunning, status);
        assert_eq!(
            setup.harness.statuses(setup.scheduler.session).len(),
            delivered
        );
    }
}

/// Returns a framework whose info has exactly this size.
fn sized_info(size: usize) -> FrameworkInfo {
    let mut info = framework_info(&[]);
    info.hostname = Some("h".repeat(size));
    info.hostname = Some("h".repeat(2 * size - info.encoded_len()));
    info
}

#[test]
fn oversized_framework_is_refused_unless_it_is_already_stored() {
    let mut harness = setup(|limits| limits.info = 10_000).harness;
    let fits = harness.subscribe(sized_info(10_000));
    assert!(!fits.id.is_empty());
    let refused = harness.subscribe(sized_info(10_001));
    let error = harness.events(refused.session)[0].error.clone().unwrap();
    assert!(error.message.contains("--max-info-size"));

    let mut lower = Config::default();
    lower.sizes.info = 5_000;
    harness.leader = caprock_leader::Leader::new(lower);
    harness.elect();
    let again = harness.resubscribe(&fits, sized_info(10_000));
    assert_eq!(again.id, fits.id);
    let call = Call {
        update_framework: Some(call::UpdateFramework {
            framework_info: FrameworkInfo {
                id: Some(fits.id.as_str().into()),
                ..sized_info(10_001)
            },
            ..call::UpdateFramework::default()
        }),
        ..Call::default()
    };
    let reply = harness.call(&again, call::Type::UpdateFramework, call);
    assert!(says(&reply, "--max-info-size"), "{reply:?}");
}

#[test]
fn oversized_agent_is_refused_without_being_shut_down() {
    let mut harness = setup(|limits| limits.info = 10_000).harness;
    for (name, size, is_refused) in [("fits", 9_000, false), ("large", 10_000, true)] {
        let mut attach = harness.attach(name, "", AGENT);
        attach.version = "v".repeat(size);
        let session = harness.connect(attach);
        let refusal = |message: &from_master::Message| {
            matches!(message, from_master::Message::Refused(refused)
                if !refused.shutdown && refused.reason.contains("--max-info-size"))
        };
        assert_eq!(harness.messages(session).iter().any(refusal), is_refused);
    }
}

#[test]
fn launches_share_their_framework_and_send_it_once() {
    let mut setup = setup(|_| {});
    let offer = setup.offer();
    setup.harness.held = Some(VecDeque::new());
    let tasks = ["a", "b", "c"].map(|id| sized(id, &offer, 1_000));
    setup.send_accept("key", &offer, tasks.to_vec());
    let harness = &mut setup.harness;
    let (proposal, entry) = harness.held.take().unwrap().remove(0).unwrap();
    let index = harness.registry.applied() + 1;
    let outcome = harness.registry.apply(index, &entry).unwrap();
    let result = Ok(caprock_leader::Applied { index, outcome });
    let (input, mut effects) = (Input::Applied { proposal, result }, Vec::new());
    let leader = &mut harness.leader;
    leader.step(&harness.registry, harness.now, input, &mut effects);
    let mut previous = None;
    let has_framework = effects.iter().filter_map(|effect| {
        let Effect::Order { order, .. } = effect else {
            return None;
        };
        let from_master::Message::Order(order) = order.to_message_after(&mut previous) else {
            return None;
        };
        Some(matches!(order.order, Some(Order::Launch(launch)) if launch.framework.is_some()))
    });
    assert_eq!(has_framework.collect::<Vec<_>>(), [true, false, false]);
}

#[test]
fn large_report_of_an_agent_is_adopted_in_several_entries() {
    let mut setup = setup(|_| {});
    let offer = setup.offer();
    let harness = &mut setup.harness;
    let mut attach = harness.attach("other", "other-id", AGENT);
    let info = FrameworkInfo {
        id: Some("unknown".into()),
        ..framework_info(&[])
    };
    attach.frameworks = vec![ReportedFramework { info: Some(info) }];
    let reported = |number| ReportedTask {
        info: Some(sized(&format!("t{number}"), &offer, MB)),
        framework_id: "unknown".to_owned(),
        sent_status: Some(TaskStatus {
            state: TaskState::TaskRunning.into(),
            message: Some("m".repeat(5 * MB)),
            ..TaskStatus::default()
        }),
        ..ReportedTask::default()
    };
    attach.tasks = (0..8).map(reported).collect();
    let session = harness.connect(attach);
    let is_attach = |entry: &&Entry| matches!(entry.command, Some(Command::AttachAgent(_)));
    let parts: Vec<&Entry> = entries(harness).into_iter().filter(is_attach).collect();
    assert!(parts.len() > 2 && parts.iter().all(|it| it.encoded_len() < 5 * MB));
    let is_attached = |it: &&from_master::Message| matches!(it, from_master::Message::Attached(_));
    assert_eq!(
        harness.messages(session).iter().filter(is_attached).count(),
        1
    );
    assert_eq!(setup.tasks(), 8);
}

fn weight(role: &str, weight: f64) -> master::Call {
    let role = Some(role.to_owned());
    master::Call {
        r#type: Some(master::call::Type::UpdateWeights.into()),
        update_weights: Some(master::call::UpdateWeights {
            weight_infos: vec![WeightInfo { weight, role }],
        }),
        ..master::Call::default()
    }
}

#[test]
fn owner_that_has_filled_its_share_is_refused_only_new_work() {
    let mut setup = setup(|limits| limits.state = 200_000);
    let refused = setup.launch(&[("a", 100_000), ("b", 100_000), ("c", 95_000)]);
    assert_eq!((refused.len(), setup.tasks()), (1, 2));
    assert_eq!(refused[0].state(), TaskState::TaskLost);
    assert!(refused[0].message().contains("would exceed its share"));

    let harness = &mut setup.harness;
    let mut subscribe = |principal: Option<&str>| {
        let mut subscribe = call::Subscribe {
            framework_info: framework_info(&[]),
            ..call::Subscribe::default()
        };
        subscribe.framework_info.name = "n".repeat(10_000);
        if let Some(principal) = principal {
            subscribe.framework_info.principal = Some(principal.to_owned());
        }
        harness.send_subscribe(Caller::default(), None, subscribe);
        harness.registry.frameworks().count()
    };
    assert_eq!([subscribe(None), subscribe(Some("other"))], [1, 2]);
    let other = harness
        .registry
        .frameworks()
        .find(|it| it.info.name.len() > 1_000);
    let teardown = master::Call {
        r#type: Some(master::call::Type::Teardown.into()),
        teardown: Some(master::call::Teardown {
            framework_id: other.unwrap().id.to_proto(),
        }),
        ..master::Call::default()
    };
    assert_eq!(harness.operate(None, weight("eng", 2.0)), Reply::Ok);
    assert_eq!(harness.operate(None, teardown), Reply::Accepted);
    setup.scheduler = harness.resubscribe(&setup.scheduler, framework_info(&[]));
    let kinds = harness.kinds(setup.scheduler.session);
    assert_eq!(kinds[0], event::Type::Subscribed);

    let before = setup.harness.registry.state_bytes();
    assert_eq!(setup.kill("a"), Reply::Accepted);
    let bulk = TaskStatus {
        message: Some("m".repeat(100_000)),
        ..TaskStatus::default()
    };
    setup.update("a", TaskState::TaskKilled, bulk);
    let status = setup.harness.statuses(setup.scheduler.session).remove(0);
    assert_eq!(status.message().len(), 100_000);
    assert!(setup.harness.registry.state_bytes() <= before + 4_096);
    // The task takes its space until it is acknowledged, and can be replaced once before that.
    let refused = setup.launch(&[("larger", 130_000), ("a2", 60_000), ("a3", 60_000)]);
    let refused = Vec::from_iter(refused.iter().map(|it| it.task_id.value.as_str()));
    assert_eq!(refused, ["larger", "a3"]);
    let call = Call {
        acknowledge: Some(call::Acknowledge {
            agent_id: status.agent_id.unwrap(),
            task_id: status.task_id,
            uuid: status.uuid.unwrap(),
        }),
        ..Call::default()
    };
    let kind = call::Type::Acknowledge;
    let reply = setup.harness.call(&setup.scheduler, kind, call);
    assert_eq!(reply, Reply::Accepted);
    assert_eq!(setup.launch(&[("f", 1_000)]), []);
}

#[test]
fn quotas_and_weights_can_be_set_in_a_full_state_and_are_bounded() {
    let limit = |role: &str, names: &[&str]| {
        let amount = |name: &&str| ((*name).to_owned(), value::Scalar { value: 1.0 });
        let config = QuotaConfig {
            role: role.to_owned(),
            limits: names.iter().map(amount).collect(),
            ..QuotaConfig::default()
        };
        master::Call {
            r#type: Some(master::call::Type::UpdateQuota.into()),
            update_quota: Some(master::call::UpdateQuota {
                force: Some(true),
                mask: None,
                quota_configs: vec![config],
            }),
            ..master::Call::default()
        }
    };
    let mut setup = setup(|limits| limits.state = 50_000);
    assert_eq!(setup.launch(&[("a", 48_000)]), []);
    for call in [limit("eng", &["cpus", "mem"]), weight("eng", 2.0)] {
        assert_eq!(setup.harness.operate(None, call), Reply::Ok);
    }
    let mut replies =
        (0..1_000).map(|n| setup.harness.operate(None, weight(&format!("r{n}"), 2.0)));
    assert!(replies.any(|reply| says(&reply, "--max-state-size")));
    for call in [limit("eng", &["cpus"]), weight("eng", 0.5)] {
        assert_eq!(setup.harness.operate(None, call), Reply::Ok);
    }
}

#[test]
fn new_leader_of_an_idle_cluster_writes_its_history_limits() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let mut config = Config::default();
    config.history.completed_frameworks = 7;
    harness.leader = caprock_leader::Leader::new(config);
    harness.elect();
    assert_eq!(harness.registry.limits().completed_frameworks, 7);
}
