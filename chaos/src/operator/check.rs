//! The promises of the operator profile.

use std::collections::{BTreeMap, BTreeSet};

use super::event::{Event, Item};
use crate::check::{Finding, Verdict};
use crate::clock::seconds;
use crate::history::{Record, What};

/// The longest time without an acknowledged change while a majority runs, in nanoseconds. It allows
/// for commands that first wait for a master that is down.
const STALL: u64 = 30_000_000_000;

type Timed<'a> = (u64, &'a Event);

/// Returns the events of this profile. The history of another profile has none.
pub fn events(records: &[Record]) -> Vec<Timed<'_>> {
    let events = records.iter().filter_map(|record| match &record.what {
        What::Operator { event } => Some((record.at, event)),
        _ => None,
    });
    events.collect()
}

/// Lists how often each procedure was completed and each mistake was made.
pub fn counts(events: &[Timed<'_>]) -> String {
    let mut counts: BTreeMap<(bool, &str), u64> = BTreeMap::new();
    for (_, event) in events {
        if let Event::Performed { name } | Event::Mistake { name } = event {
            let is_mistake = matches!(event, Event::Mistake { .. });
            *counts.entry((is_mistake, name)).or_default() += 1;
        }
    }
    let line = |((is_mistake, name), count)| match is_mistake {
        true => format!("{count:>4} mistake: {name}\n"),
        false => format!("{count:>4} procedure: {name}\n"),
    };
    counts.into_iter().map(line).collect()
}

/// Checks all promises. Every run exercises each of them, so one that is unchecked is broken.
pub fn check(events: &[Timed<'_>]) -> Verdict {
    let checkers = [
        changes, secrets, volumes, releases, quorum, services, jobs, procedures,
    ];
    let finding = |checker: fn(&[Timed<'_>]) -> Finding| match checker(events) {
        found if found.checked > 0 || found.count > 0 => found,
        found => Finding::new(found.promise, 0, vec!["nothing was checked".to_owned()]),
    };
    let findings = checkers.map(finding).to_vec();
    Verdict { findings }
}

fn changes(events: &[Timed<'_>]) -> Finding {
    // For each item, when it was requested and when it was acknowledged.
    let mut owed: BTreeMap<&Item, (u64, u64)> = BTreeMap::new();
    let mut forfeits: Vec<(u64, u64)> = Vec::new();
    let (mut checked, mut violations) = (BTreeSet::new(), Vec::new());
    for (at, event) in events {
        match event {
            Event::Acknowledged { item, began } => drop(owed.insert(item, (*began, *at))),
            Event::Released { item } => drop(owed.remove(item)),
            Event::Forfeited { since } => forfeits.push((*since, *at)),
            Event::Listed { items, began } => owed.retain(|item, (requested, acknowledged)| {
                let covers = |(since, at): &(u64, u64)| *since < *acknowledged && *requested < *at;
                // The data of a volume is on its agent, so no recovery may lose it.
                let is_forfeited = !matches!(item, Item::Volume(_)) && forfeits.iter().any(covers);
                if is_forfeited || *acknowledged > *began {
                    return !is_forfeited;
                }
                checked.insert(*item);
                let is_listed = items.contains(item);
                if !is_listed {
                    violations.push(format!("{item:?} was acknowledged, and is not listed"));
                }
                is_listed
            }),
            _ => {}
        }
    }
    let promise = "no acknowledged change is lost, unless a recovery said so";
    Finding::new(promise, checked.len() as u64, violations)
}

fn secrets(events: &[Timed<'_>]) -> Finding {
    let (mut checked, mut violations) = (0, Vec::new());
    for (_, event) in events {
        if let Event::Read { expected, found } = event {
            checked += 1;
            if expected != found {
                violations.push(format!("a task has received '{found}', not '{expected}'"));
            }
        }
    }
    Finding::new("secrets stay readable", checked, violations)
}

fn volumes(events: &[Timed<'_>]) -> Finding {
    let mut marks = BTreeMap::new();
    let (mut checked, mut violations) = (0, Vec::new());
    for (_, event) in events {
        if let Event::Started {
            name,
            data: Some(data),
            ..
        } = event
            && let Some(before) = marks.insert(name, data)
        {
            checked += 1;
            if before != data {
                violations.push(format!("{name} has started without the data in its volume"));
            }
        }
    }
    Finding::new("volumes keep their data", checked, violations)
}

fn releases(events: &[Timed<'_>]) -> Finding {
    let mut newest = BTreeMap::new();
    let (mut checked, mut violations) = (0, Vec::new());
    for (_, event) in events {
        if let Event::Converted {
            index,
            release,
            found,
        } = event
            && let Some(before) = newest.insert(index, release)
        {
            checked += 1;
            if release < found || found < before {
                violations.push(format!(
                    "replica {index} ran release {before}, and then release {release} started on \
                     the data of release {found}"
                ));
            }
        }
    }
    let promise = "a replica never returns to an older release or to older data";
    Finding::new(promise, checked, violations)
}

fn quorum(events: &[Timed<'_>]) -> Finding {
    let mut last = None;
    let (mut checked, mut violations) = (0, Vec::new());
    for (at, event) in events {
        match event {
            Event::Available => last = Some(*at),
            Event::Acknowledged {
                item: Item::Volume(_),
                ..
            } => {}
            Event::Acknowledged { .. } | Event::Unavailable => {
                let Some(before) = last else { continue };
                checked += 1;
                if at - before > STALL {
                    let stall = seconds(at - before);
                    violations.push(format!("no change was acknowledged for {stall:.0} s"));
                }
                last = (**event != Event::Unavailable).then_some(*at);
            }
            Event::MasterExited { detail, .. } => violations.push(detail.clone()),
            _ => {}
        }
    }
    Finding::new("a healthy quorum never stops", checked, violations)
}

/// The unused agreements of the operator, by the name of the job.
#[derive(Default)]
struct Agreements<'a>(BTreeSet<&'a str>);

impl<'a> Agreements<'a> {
    fn note(&mut self, event: &'a Event) {
        if let Event::Agreed { name } = event {
            self.0.insert(name);
        }
    }

    fn use_up(&mut self, name: &str) -> bool {
        self.0.remove(name)
    }
}

fn services(events: &[Timed<'_>]) -> Finding {
    let mut agreements = Agreements::default();
    let (mut checked, mut violations) = (0, Vec::new());
    for (_, event) in events {
        agreements.note(event);
        match event {
            Event::Started { data: Some(_), .. } => checked += 1,
            Event::Exited { name } if !agreements.use_up(name) => {
                violations.push(format!("{name} was killed"));
            }
            _ => {}
        }
    }
    let promise = "no service is killed without the operator's agreement";
    Finding::new(promise, checked, violations)
}

fn jobs(events: &[Timed<'_>]) -> Finding {
    let (mut agreements, mut started) = (Agreements::default(), BTreeSet::new());
    let mut violations = Vec::new();
    for (_, event) in events {
        agreements.note(event);
        if let Event::Started { name, id, .. } = event
            && !started.insert((name, id))
            && !agreements.use_up(name)
        {
            violations.push(format!("{name} (job {id}) has run again"));
        }
    }
    let promise = "no job runs again without the operator's agreement";
    Finding::new(promise, started.len() as u64, violations)
}

fn procedures(events: &[Timed<'_>]) -> Finding {
    let (mut checked, mut violations) = (0, Vec::new());
    for (_, event) in events {
        match event {
            Event::Performed { .. } => checked += 1,
            Event::Stuck { error } => violations.push(error.clone()),
            _ => {}
        }
    }
    Finding::new("every procedure can be completed", checked, violations)
}

#[cfg(test)]
mod tests;
