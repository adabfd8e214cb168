//! Histories for the tests of checkers.

use crate::history::{Ended, Fact, Op, Outcome, Record, Registers, TaskKind, Update, What};

/// A builder for a history.
#[derive(Default)]
pub struct History {
    records: Vec<Record>,
    calls: u64,
}

impl History {
    pub fn add(&mut self, at: u64, by: &str, what: What) {
        let by = by.to_owned();
        self.records.push(Record { at, by, what });
    }

    pub fn call(
        &mut self,
        begin: u64,
        end: u64,
        op: Op,
        outcome: Outcome,
        read: Option<Registers>,
    ) {
        self.calls += 1;
        let call = self.calls;
        self.add(begin, "s", What::Invoke { call, op });
        let ended = Ended {
            outcome,
            status: None,
            error: String::new(),
        };
        let what = What::Complete {
            call,
            outcome: ended.outcome,
            status: ended.status,
            error: ended.error,
            read,
        };
        self.add(end, "s", what);
    }

    pub fn fact(&mut self, at: u64, by: &str, fact: Fact) {
        self.add(at, by, What::Final { fact });
    }

    pub fn wanted(&mut self, at: u64, task: &str, kind: TaskKind) {
        let task = task.to_owned();
        self.add(at, "s", What::Wanted { task, kind });
    }

    pub fn accept(&mut self, begin: u64, end: u64, task: &str, outcome: Outcome) {
        let tasks = vec![task.to_owned()];
        self.call(begin, end, Op::Accept { tasks }, outcome, None);
    }

    pub fn start(&mut self, task: &str, pid: u32) {
        let task = task.to_owned();
        self.fact(1_000_000, "executor", Fact::Start { task, pid, at: 0 });
    }

    pub fn update(&mut self, at: u64, task: &str, state: &str, uuid: Option<&str>) {
        let reason = if uuid.is_none() {
            "REASON_RECONCILIATION"
        } else {
            ""
        };
        self.update_for(at, task, state, uuid, reason);
    }

    pub fn update_for(&mut self, at: u64, task: &str, state: &str, uuid: Option<&str>, why: &str) {
        let update = Update {
            task: task.to_owned(),
            state: state.to_owned(),
            uuid: uuid.map(str::to_owned),
            reason: why.to_owned(),
            source: String::new(),
        };
        let what = What::Event {
            stream: 1,
            event: "UPDATE".to_owned(),
            update: Some(update),
            detail: String::new(),
        };
        self.add(at, "s", what);
    }

    pub fn done(mut self) -> Vec<Record> {
        self.records.sort_by_key(|r| r.at);
        self.records
    }
}

pub fn registers(key: &str, value: Option<u64>) -> Registers {
    value.map(|v| (key.to_owned(), v)).into_iter().collect()
}
