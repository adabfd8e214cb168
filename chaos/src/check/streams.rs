//! A stream ends only with its master or gateway, and its events are never mixed up.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Finding;
use crate::clock::seconds;
use crate::history::{Record, What};
use crate::nemesis::Kind;
use crate::report::faults::{self, Fault};
use crate::work::pymesos;

const PROMISE: &str = "streams are intact: one SUBSCRIBED, and no error, silence or needless close";
/// The longest allowed silence. Heartbeats come every 15 seconds, and a client may treat two missed
/// ones as a dead stream.
const SILENCE_NS: u64 = 35_000_000_000;
/// How long after a process exit a stream may end because of it.
const EXPLAINS_NS: u64 = 20_000_000_000;

/// An open stream.
#[derive(Debug)]
struct Open<'a> {
    address: &'a str,
    tells_heartbeats: bool,
    last: u64,
    subscribed: usize,
    offers: BTreeSet<&'a str>,
}

/// The events that may legitimately end a process's streams.
#[derive(Debug, Default)]
struct Causes<'a> {
    /// Names of processes by their addresses.
    names: HashMap<&'a str, &'a str>,
    /// The times at which each process started and exited.
    lives: HashMap<&'a str, Vec<u64>>,
    faults: Vec<Fault>,
}

pub fn check(records: &[Record]) -> Finding {
    let causes = causes(records);
    let mut open: BTreeMap<(&str, u64), Open<'_>> = BTreeMap::new();
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let (by, at) = (record.by.as_str(), record.at);
        let mut wrong = |what: String| {
            violations.push(format!("{by} at {:.3} s: {what}", seconds(at)));
        };
        match &record.what {
            What::Opened { stream, address } => {
                checked += 1;
                let new = Open {
                    address,
                    tells_heartbeats: by != pymesos::NAME,
                    last: at,
                    subscribed: 0,
                    offers: BTreeSet::new(),
                };
                open.insert((by, *stream), new);
            }
            What::Event {
                stream,
                event,
                detail,
                ..
            } => {
                if let Some(open) = open.get_mut(&(by, *stream)) {
                    // A frozen master sends no heartbeats.
                    let pauses = [Kind::LongPauseLeader, Kind::LongPauseFollower];
                    if causes.suffers(open.address, at, &pauses) {
                        open.last = at;
                    }
                    for problem in look(open, at, event, detail) {
                        wrong(problem);
                    }
                }
            }
            What::Closed { stream, reason } => {
                let Some(open) = open.remove(&(by, *stream)) else {
                    continue;
                };
                let expected = reason == "killed" || reason == "the run is over";
                if !expected && !causes.explain(open.address, at) {
                    wrong(format!("the stream from {} {reason}", open.address));
                }
            }
            _ => {}
        }
    }
    Finding::new(PROMISE, checked, violations)
}

fn look<'a>(open: &mut Open<'a>, at: u64, event: &str, detail: &'a str) -> Vec<String> {
    let mut problems = Vec::new();
    let silence = at - open.last;
    if silence > SILENCE_NS && open.tells_heartbeats {
        problems.push(format!("silent for {:.1} s", seconds(silence)));
    }
    open.last = at;
    if open.subscribed == 0 && event != "SUBSCRIBED" {
        problems.push(format!("{event} before SUBSCRIBED"));
    }
    match event {
        "SUBSCRIBED" => {
            open.subscribed += 1;
            if open.subscribed > 1 {
                problems.push("a second SUBSCRIBED".to_owned());
            }
        }
        "ERROR" => problems.push(format!("ERROR: {detail}")),
        "OFFERS" => {
            for offer in detail.split_whitespace() {
                if !open.offers.insert(offer) {
                    problems.push(format!("{offer} was offered twice"));
                }
            }
        }
        _ => {}
    }
    problems
}

fn causes(records: &[Record]) -> Causes<'_> {
    let mut causes = Causes {
        faults: faults::of(records),
        ..Causes::default()
    };
    for record in records {
        match &record.what {
            What::Process { event, detail, .. } if event == "address" => {
                causes.names.insert(detail, &record.by);
            }
            What::Process { event, .. } if event != "trouble" => {
                causes.lives.entry(&record.by).or_default().push(record.at);
            }
            // A master with a full disk closes its port until space is freed, although its process
            // keeps running.
            What::Fault { kind, detail, .. } if kind == "full-disk" => {
                causes.lives.entry(detail).or_default().push(record.at);
            }
            _ => {}
        }
    }
    causes
}

impl Causes<'_> {
    /// Returns whether the master at this address is the victim of such a fault, or has just been.
    fn suffers(&self, address: &str, at: u64, kinds: &[Kind]) -> bool {
        self.faults.iter().any(|fault| {
            (fault.begin..=fault.end + EXPLAINS_NS).contains(&at)
                && self.names.get(address) == Some(&fault.detail.as_str())
                && kinds.iter().any(|kind| kind.name() == fault.kind)
        })
    }

    /// Returns whether the process at this address has exited, or has a long outage.
    fn explain(&self, address: &str, at: u64) -> bool {
        let Some(name) = self.names.get(address) else {
            return false;
        };
        let near = |then: u64| then <= at + EXPLAINS_NS && at <= then + EXPLAINS_NS;
        let lives = self.lives.get(name).map(Vec::as_slice).unwrap_or_default();
        self.suffers(address, at, &Kind::LONG) || lives.iter().any(|then| near(*then))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn event(history: &mut History, at: u64, event: &str, detail: &str) {
        let what = What::Event {
            stream: 1,
            event: event.to_owned(),
            update: None,
            detail: detail.to_owned(),
        };
        history.add(at, "s", what);
    }

    fn opened(name: &str) -> History {
        let mut history = History::default();
        let process = |event: &str, detail: &str| What::Process {
            event: event.to_owned(),
            pid: 1,
            detail: detail.to_owned(),
        };
        history.add(0, name, process("address", "a:1"));
        let address = "a:1".to_owned();
        history.add(1, "s", What::Opened { stream: 1, address });
        event(&mut history, 2, "SUBSCRIBED", "");
        history
    }

    fn close(history: &mut History, at: u64, reason: &str) {
        let reason = reason.to_owned();
        history.add(at, "s", What::Closed { stream: 1, reason });
    }

    #[test]
    fn unexplained_end_of_a_stream_is_detected() {
        let second = 1_000_000_000;
        let mut history = opened("gateway-1");
        close(&mut history, 100 * second, "ended");
        assert_eq!(check(&history.done()).count, 1);
        let mut history = opened("gateway-1");
        close(&mut history, 100 * second, "killed");
        assert_eq!(check(&history.done()).count, 0);

        let mut history = opened("master-1");
        let (term, member) = (1, 1);
        history.add(3, "master-1", What::Leads { term, member });
        history.add(90 * second, "master-2", What::Leads { term: 2, member: 2 });
        close(&mut history, 95 * second, "ended");
        assert_eq!(check(&history.done()).count, 1, "it led until just now");
        let mut history = opened("master-1");
        history.add(3, "master-2", What::Leads { term, member });
        close(&mut history, 95 * second, "ended");
        assert_eq!(check(&history.done()).count, 1, "it never led");
    }

    #[test]
    fn upgrade_excuses_no_stream_that_a_running_leader_closes() {
        for closed_at in [50, 150] {
            let mut history = opened("master-1");
            history.add(3, "master-1", What::Leads { term: 1, member: 1 });
            let fault = What::Fault {
                fault: 1,
                kind: "upgrade".to_owned(),
                phase: crate::history::Phase::Begin,
                detail: "master-1".to_owned(),
            };
            history.add(100, "nemesis", fault);
            close(&mut history, closed_at, "ended");
            assert_eq!(check(&history.done()).count, 1, "{closed_at}");
        }
    }

    #[test]
    fn full_disk_excuses_only_the_streams_of_its_own_master() {
        for (full, violations) in [("master-1", 0), ("master-2", 1)] {
            let mut history = opened("master-1");
            let fault = What::Fault {
                fault: 1,
                kind: "full-disk".to_owned(),
                phase: crate::history::Phase::Begin,
                detail: full.to_owned(),
            };
            history.add(3, "nemesis", fault);
            close(&mut history, 4, "ended");
            assert_eq!(check(&history.done()).count, violations, "{full}");
        }
    }

    #[test]
    fn long_outage_excuses_only_the_streams_of_its_victim_while_it_lasts() {
        use crate::history::Phase;
        let second = 1_000_000_000;
        for (kind, victim, closed_at, violations) in [
            ("long-pause-leader", "master-1", 80, 0),
            ("long-pause-leader", "master-1", 200, 1),
            ("long-pause-leader", "master-2", 80, 1),
            ("pause", "master-1", 80, 1),
        ] {
            let mut history = opened("master-1");
            for (at, phase) in [(5, Phase::Begin), (100, Phase::End)] {
                let fault = What::Fault {
                    fault: 1,
                    kind: kind.to_owned(),
                    phase,
                    detail: victim.to_owned(),
                };
                history.add(at * second, "nemesis", fault);
            }
            close(&mut history, closed_at * second, "silent for too long");
            let found = check(&history.done()).count;
            assert_eq!(found, violations, "{kind} {victim} {closed_at}");
        }
    }

    #[test]
    fn mixed_up_streams_are_detected() {
        for (name, detail) in [("SUBSCRIBED", ""), ("ERROR", "failed over")] {
            let mut history = opened("gateway-1");
            event(&mut history, 3, name, detail);
            assert_eq!(check(&history.done()).count, 1, "{name}");
        }
        let mut history = opened("gateway-1");
        event(&mut history, 3, "OFFERS", "o1 o2 ");
        event(&mut history, 4, "OFFERS", "o1 ");
        assert_eq!(check(&history.done()).count, 1, "an offer twice");
        let mut history = opened("gateway-1");
        event(&mut history, 40_000_000_000, "HEARTBEAT", "");
        assert_eq!(check(&history.done()).count, 1, "silence");
    }
}
