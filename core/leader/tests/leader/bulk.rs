//! Tests how large launches are divided, and which entries may pass them.

use std::collections::VecDeque;

use caprock_core_testing::leader::caller;
use caprock_leader::{Caller, Effect, Reply, RequestId};
use caprock_proto::caprock::registry::{Entry, entry::Command};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Offer, TaskInfo};
use prost::Message;

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const KB: usize = 1 << 10;

struct Client {
    scheduler: Scheduler,
    offer: Offer,
}

/// Creates frameworks that each hold an offer for an agent of their own.
fn setup<const COUNT: usize>() -> (Harness, [Client; COUNT]) {
    let mut harness = Harness::new();
    let clients = std::array::from_fn(|_| {
        let scheduler = harness.subscribe(framework_info(&[]));
        harness.agent("cpus:64;mem:65536");
        harness.pass(1_100);
        let offer = harness.offers(scheduler.session).pop().unwrap();
        Client { scheduler, offer }
    });
    harness.take();
    (harness, clients)
}

impl Client {
    fn tasks(&self, count: usize, bytes: usize) -> Vec<TaskInfo> {
        let task = |number| TaskInfo {
            data: Some(vec![0; bytes].into()),
            ..task(&format!("t{number}"), &self.offer, "cpus:0.1;mem:8")
        };
        (0..count).map(task).collect()
    }

    fn send(&self, harness: &mut Harness, kind: call::Type, call: Call) -> RequestId {
        let caller = Caller {
            idempotency_key: Some(format!("{kind:?}")),
            ..caller(self.scheduler.session)
        };
        let call = Call {
            r#type: Some(kind.into()),
            framework_id: Some(self.scheduler.id.as_str().into()),
            ..call
        };
        harness.send_call(caller, call)
    }

    fn accept(&self, harness: &mut Harness, count: usize, bytes: usize) -> RequestId {
        let accept = call::Accept {
            offer_ids: vec![self.offer.id.clone()],
            operations: vec![launch(self.tasks(count, bytes))],
            filters: None,
        };
        let call = Call {
            accept: Some(accept),
            ..Call::default()
        };
        self.send(harness, call::Type::Accept, call)
    }

    fn launched(&self, harness: &Harness) -> usize {
        let framework = harness
            .registry
            .framework(&self.scheduler.id.as_str().into());
        framework.unwrap().tasks.size()
    }
}

fn in_log(harness: &Harness) -> Vec<&Entry> {
    let held = harness.held.iter().flatten();
    held.map(|(_, entry)| entry).collect()
}

fn commit_all(harness: &mut Harness) {
    while !in_log(harness).is_empty() {
        harness.let_go();
    }
}

#[test]
fn small_launch_waits_for_only_one_part_of_a_large_one() {
    let (mut harness, [large, small]) = setup();
    harness.held = Some(VecDeque::new());
    let first = large.accept(&mut harness, 100, 60 * KB);
    let second = small.accept(&mut harness, 1, 0);
    let ahead: usize = in_log(&harness).iter().map(|it| it.encoded_len()).sum();
    assert!(ahead < 256 * KB, "{ahead} bytes");
    harness.let_go();
    harness.let_go();
    assert_eq!(harness.reply_to(second), Reply::Accepted);
    assert_eq!(large.launched(&harness), 4);
    commit_all(&mut harness);
    assert_eq!(harness.reply_to(first), Reply::Accepted);
    assert_eq!(large.launched(&harness), 100);
}

#[test]
fn kill_does_not_pass_the_launch_of_its_task() {
    let (mut harness, [client]) = setup();
    harness.held = Some(VecDeque::new());
    client.accept(&mut harness, 20, 60 * KB);
    let kill = Call {
        kill: Some(call::Kill {
            task_id: "t19".into(),
            ..call::Kill::default()
        }),
        ..Call::default()
    };
    client.send(&mut harness, call::Type::Kill, kill);
    let log = in_log(&harness).into_iter();
    let kills = log.map(|entry| matches!(entry.command, Some(Command::RequestKill(_))));
    assert_eq!(
        Vec::from_iter(kills),
        [false, false, false, false, false, true]
    );
    commit_all(&mut harness);
    let framework = client.scheduler.id.as_str().into();
    let task = harness.registry.task(&framework, &"t19".into()).unwrap();
    assert!(task.kill.is_some());
}

#[test]
fn larger_backlog_needs_no_more_round_trips() {
    let (mut harness, [client]) = setup();
    harness.held = Some(VecDeque::new());
    client.accept(&mut harness, 160, 200 * KB);
    let mut round_trips = 0;
    while let count @ 1.. = in_log(&harness).len() {
        (0..count).for_each(|_| harness.let_go());
        round_trips += 1;
    }
    assert_eq!(client.launched(&harness), 160);
    assert!(round_trips <= 40, "{round_trips}");
}

#[test]
fn retry_after_a_failover_reports_only_the_tasks_that_were_not_committed() {
    let (mut harness, [client]) = setup();
    harness.held = Some(VecDeque::new());
    client.accept(&mut harness, 20, 60 * KB);
    harness.let_go();
    harness.let_go();
    harness.held = None;
    harness.elect();
    let scheduler = harness.resubscribe(&client.scheduler, framework_info(&[]));
    let client = Client {
        scheduler,
        ..client
    };
    harness.take();
    let retry = client.accept(&mut harness, 20, 60 * KB);
    assert_eq!(harness.reply_to(retry), Reply::Accepted);
    let lost = harness.statuses(client.scheduler.session).into_iter();
    let lost = Vec::from_iter(lost.map(|status| status.task_id.value));
    assert_eq!(lost, Vec::from_iter((8..20).map(|it| format!("t{it}"))));
    assert_eq!(client.launched(&harness), 8);
}

#[test]
fn retry_recognizes_the_blocks_that_an_older_leader_wrote() {
    let (mut harness, [client]) = setup();
    let before = harness.registry.clone();
    client.accept(&mut harness, 100, 60 * KB);
    // An older leader writes one entry for each 4 MB, with the keys 0 and 1.
    let mut blocks: Vec<Entry> = Vec::new();
    for effect in harness.take() {
        let Effect::Propose { entry, .. } = effect else {
            continue;
        };
        let is_block = ["/0", "/1"].map(|end| entry.idempotency_key.ends_with(end));
        match (blocks.last_mut().map(|it| &mut it.command), &entry.command) {
            _ if is_block.contains(&true) => blocks.push(*entry),
            (Some(Some(Command::Launch(block))), Some(Command::Launch(run))) => {
                block.tasks.extend(run.tasks.clone());
            }
            other => panic!("{other:?}"),
        }
    }
    let sizes = blocks.iter().map(|entry| entry.encoded_len() / (60 * KB));
    assert_eq!(Vec::from_iter(sizes), [68, 32]);
    harness.registry = before;
    for entry in &blocks {
        let index = harness.registry.applied() + 1;
        harness.registry.apply(index, entry).unwrap();
    }
    harness.elect();
    harness.take();
    let retry = client.accept(&mut harness, 100, 60 * KB);
    assert_eq!(harness.reply_to(retry), Reply::Accepted);
    assert_eq!(harness.metric("master/tasks_lost"), 0.0);
    assert_eq!(client.launched(&harness), 100);
}
