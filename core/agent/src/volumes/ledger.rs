//! The state of each persistent volume, from CREATE until its data is deleted.
//!
//! A volume has a random token, which names a marker on the volume's disk. The marker proves that a
//! directory is that volume, and not an empty or an outdated one below a missing mount. Volumes
//! that have the same directory, such as a destroyed one and its successor, take turns.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::checkpoint::volume::{Disk as DiskRecord, State};
use caprock_proto::caprock::session::VolumeProblem;

use super::{Disk, Volume};

/// A step that takes longer is reported as a problem.
const STEP_TIMEOUT: DurationMs = DurationMs::from_secs(30);

/// What the shell does to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Make the directory unless it exists, and mark it.
    Create,
    /// Mark the directory if it exists.
    Mark,
    /// Look for the directory and its marker.
    Check,
    /// Delete the data if the marker is there, and keep the marker.
    Delete,
    /// Delete the marker. Until the ledger has dropped the volume, a missing marker would mean a
    /// missing disk.
    Unmark,
}

/// One step for one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Work {
    pub step: Step,
    pub volume: Volume,
    /// Where the directory and its marker may still be. They are moved before the step.
    pub former: Option<Volume>,
    pub token: String,
}

/// The result of a step, with the cause for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Nothing at the volume's place is known to be the volume.
    Absent(String),
    Failed(String),
}

#[derive(Debug)]
struct Entry {
    volume: Volume,
    /// The volume before it was renamed, until the shell has moved its directory.
    former: Option<Volume>,
    state: State,
    is_destroyed: bool,
    /// The step that the shell is performing, and when it began.
    running: Option<(Step, Millis)>,
    /// Whether the shell has found the volume since a launch last asked for it.
    is_found: bool,
    problem: Option<String>,
    is_logged: bool,
}

impl Entry {
    fn new(volume: Volume, state: State, is_destroyed: bool) -> Self {
        Self {
            volume,
            former: None,
            state,
            is_destroyed,
            running: None,
            is_found: false,
            problem: None,
            is_logged: false,
        }
    }

    /// Returns whether the volume's data is, or will be, in the directory of another.
    fn has_place_of(&self, other: &Volume) -> bool {
        let mut places = self.former.iter().chain([&self.volume]);
        places.any(|it| it.has_place_of(other))
    }

    fn next_step(&self) -> Step {
        match (self.state, self.is_destroyed) {
            (State::Unmarked, _) => Step::Mark,
            (State::New | State::Marked, true) => Step::Delete,
            (State::New, false) => Step::Create,
            (State::Marked, false) => Step::Check,
        }
    }
}

/// The volumes of an agent, by token.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    entries: BTreeMap<String, Entry>,
    has_timer: bool,
}

impl Ledger {
    /// Restores the destroyed volumes, and those that are among the agent's resources.
    pub fn from_records(records: Vec<checkpoint::Volume>, kept: &[Volume]) -> Self {
        let mut ledger = Self::default();
        for record in records {
            let state = record.state();
            let disk = match record.disk {
                None => Disk::WorkDir,
                Some(DiskRecord::PathRoot(root)) => Disk::Path(root),
                Some(DiskRecord::MountRoot(root)) => Disk::Mount(root),
            };
            let (role, id) = (record.role, record.id);
            let volume = Volume { role, id, disk };
            if record.is_destroyed || kept.contains(&volume) {
                let former = (!record.former_id.is_empty()).then(|| Volume {
                    role: record.former_role,
                    id: record.former_id,
                    disk: volume.disk.clone(),
                });
                let entry = Entry {
                    former,
                    ..Entry::new(volume, state, record.is_destroyed)
                };
                ledger.entries.insert(record.token, entry);
            }
        }
        ledger
    }

    pub fn to_records(&self) -> Vec<checkpoint::Volume> {
        let records = self.entries.iter().map(|(token, it)| checkpoint::Volume {
            token: token.clone(),
            role: it.volume.role.clone(),
            id: it.volume.id.clone(),
            disk: match &it.volume.disk {
                Disk::WorkDir => None,
                Disk::Path(root) => Some(DiskRecord::PathRoot(root.clone())),
                Disk::Mount(root) => Some(DiskRecord::MountRoot(root.clone())),
            },
            state: it.state as i32,
            is_destroyed: it.is_destroyed,
            former_role: it.former.iter().map(|it| it.role.as_str()).collect(),
            former_id: it.former.iter().map(|it| it.id.as_str()).collect(),
        });
        records.collect()
    }

    /// Returns all volumes, including the destroyed ones whose data remains.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        let entries = self.entries.values();
        entries.flat_map(|entry| entry.former.iter().chain([&entry.volume]))
    }

    /// Returns whether a volume that is not destroyed is on this MOUNT disk.
    pub fn uses_mount(&self, root: &str) -> bool {
        let mut live = self.entries.values().filter(|it| !it.is_destroyed);
        live.any(|it| matches!(&it.volume.disk, Disk::Mount(used) if used == root))
    }

    /// Adds a volume, unless it exists.
    pub fn add(&mut self, token: String, volume: &Volume, state: State) {
        let is_it = |it: &Entry| it.volume == *volume && !it.is_destroyed;
        if !self.entries.values().any(is_it) {
            let entry = Entry::new(volume.clone(), state, false);
            self.entries.insert(token, entry);
        }
    }

    /// Gives a volume another role and ID. It keeps its token, and so its marker.
    pub fn rename(&mut self, from: &Volume, to: &Volume) {
        let live = self.entries.values_mut().filter(|it| !it.is_destroyed);
        for entry in live.filter(|it| it.volume == *from) {
            entry.former.get_or_insert_with(|| from.clone());
            (entry.volume, entry.is_found) = (to.clone(), false);
        }
    }

    pub fn destroy(&mut self, volume: &Volume) {
        let live = self.entries.values_mut().filter(|it| !it.is_destroyed);
        for entry in live.filter(|it| it.volume == *volume) {
            (entry.is_destroyed, entry.is_found) = (true, false);
            (entry.problem, entry.is_logged) = (None, false);
        }
    }

    fn at<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = (&'a String, &'a Entry)> {
        let all = self.entries.iter();
        all.filter(move |(_, it)| it.has_place_of(volume))
    }

    /// Returns whether a container may use a volume. The shell rejects one that does not exist.
    pub fn is_usable(&self, volume: &Volume) -> bool {
        self.at(volume).all(|(_, it)| it.is_found)
    }

    /// Returns whether a volume's creation or deletion has neither succeeded nor failed yet.
    pub fn is_unattempted(&self, volume: &Volume) -> bool {
        let is_changing = |it: &Entry| it.is_destroyed || it.state == State::New;
        let mut all = self.at(volume);
        all.any(|(_, it)| is_changing(it) && it.problem.is_none())
    }

    /// Starts the next step at each place that has none running, and notes those that are overdue.
    pub fn start_all(&mut self, now: Millis) -> Vec<Work> {
        let mut overdue = Vec::new();
        for (token, entry) in &self.entries {
            if let Some((step, _)) = entry.running.filter(|it| now.since(it.1) > STEP_TIMEOUT) {
                overdue.push((token.clone(), entry.volume.clone(), step));
            }
        }
        for (token, volume, step) in overdue {
            let problem = match step {
                Step::Delete => "the deletion of the data has not finished",
                _ => "its disk does not respond",
            };
            self.blame(&token, &volume, problem);
        }
        let volumes: Vec<Volume> = self.volumes().cloned().collect();
        volumes
            .iter()
            .filter_map(|it| self.start(it, now))
            .collect()
    }

    /// Makes volumes unusable until the shell has found them again.
    pub fn recheck(&mut self, volumes: &[Volume], now: Millis) -> Vec<Work> {
        for entry in self.entries.values_mut() {
            entry.is_found &= !volumes.contains(&entry.volume);
        }
        volumes
            .iter()
            .filter_map(|it| self.start(it, now))
            .collect()
    }

    /// Starts the next step at a volume's place. Destroyed volumes go first, and of those the one
    /// that has data.
    fn start(&mut self, volume: &Volume, now: Millis) -> Option<Work> {
        if self.at(volume).any(|(_, it)| it.running.is_some()) {
            return None;
        }
        let order = |(_, it): &(&String, &Entry)| (!it.is_destroyed, it.state == State::New);
        let token = self.at(volume).min_by_key(order)?.0.clone();
        self.start_entry(token, now)
    }

    fn start_entry(&mut self, token: String, now: Millis) -> Option<Work> {
        let entry = self.entries.get_mut(&token)?;
        let (step, volume) = (entry.next_step(), entry.volume.clone());
        entry.running = Some((step, now));
        Some(Work {
            step,
            volume,
            former: entry.former.clone(),
            token,
        })
    }

    /// Takes the result of a step. Returns whether the records have changed, and the next steps.
    pub fn finish(&mut self, work: &Work, outcome: Outcome, now: Millis) -> (bool, Vec<Work>) {
        let Some(entry) = self.entries.get_mut(&work.token) else {
            return (false, Vec::new());
        };
        entry.running = None;
        if entry.volume != work.volume {
            // The volume was renamed during the step, so the result is about its former place.
            let renamed = entry.volume.clone();
            return (false, self.start(&renamed, now).into_iter().collect());
        }
        let (volume, is_destroyed) = (&work.volume, entry.is_destroyed);
        let has_data = entry.state == State::Marked;
        let mut next = Vec::new();
        let mut is_changed = true;
        match (outcome, work.step) {
            (Outcome::Done, Step::Create | Step::Mark | Step::Check) => {
                is_changed = entry.former.take().is_some() || !has_data;
                (entry.state, entry.is_found, entry.problem) = (State::Marked, !is_destroyed, None);
                // Any earlier volume at this place was on a disk that is gone.
                let is_earlier = |token: &String, it: &Entry| {
                    *token != work.token && it.is_destroyed && it.volume.has_place_of(volume)
                };
                if work.step == Step::Create {
                    self.entries.retain(|token, it| !is_earlier(token, it));
                }
                if is_destroyed {
                    next.extend(self.start(volume, now));
                }
            }
            (Outcome::Done, Step::Delete | Step::Unmark) => {
                self.entries.remove(&work.token);
                next.push(Work {
                    step: Step::Unmark,
                    ..work.clone()
                });
                next.extend(self.start(volume, now));
            }
            (Outcome::Absent(_), _) if is_destroyed && !has_data => {
                self.entries.remove(&work.token);
                next.extend(self.start(volume, now));
            }
            (Outcome::Absent(problem), _) if is_destroyed => {
                is_changed = false;
                entry.problem = Some(problem.clone());
                // The disk may have been replaced, so it must not keep a successor from starting.
                let successor = self.at(volume).find(|(_, it)| !it.is_destroyed);
                match successor.map(|(token, _)| token.clone()) {
                    Some(token) => next.extend(self.start_entry(token, now)),
                    None => self.blame(&work.token, volume, &problem),
                }
            }
            (Outcome::Absent(problem) | Outcome::Failed(problem), _) => {
                is_changed = false;
                self.blame(&work.token, volume, &problem);
            }
        }
        (is_changed, next)
    }

    /// Records the problem of a volume, also for those that wait for their turn at its place.
    fn blame(&mut self, token: &str, volume: &Volume, problem: &str) {
        for (other, entry) in &mut self.entries {
            let has_own = other != token && entry.is_destroyed && entry.problem.is_some();
            if entry.volume.has_place_of(volume) && !has_own {
                (entry.is_found, entry.problem) = (false, Some(problem.to_owned()));
            }
        }
    }

    /// Returns whether a timer must be set, because a volume needs another attempt.
    pub fn claim_timer(&mut self) -> bool {
        let is_needed = !self.has_timer && self.entries.values().any(|it| !it.is_found);
        self.has_timer |= is_needed;
        is_needed
    }

    pub fn timer_fired(&mut self) {
        self.has_timer = false;
    }

    pub fn problems(&self) -> impl Iterator<Item = VolumeProblem> {
        self.entries.values().filter_map(|it| {
            Some(VolumeProblem {
                message: it.problem.clone()?,
                role: it.volume.role.clone(),
                id: it.volume.id.clone(),
                is_destroyed: it.is_destroyed,
            })
        })
    }

    /// Describes the volumes that have got or lost a problem, each with whether it has one.
    pub fn take_news(&mut self) -> Vec<(String, bool)> {
        let all = self.entries.values_mut();
        let news = all
            .filter(|it| it.is_logged != it.problem.is_some())
            .map(|it| {
                it.is_logged = it.problem.is_some();
                let name = format!("volume '{}' of role {}", it.volume.id, it.volume.role);
                match &it.problem {
                    Some(problem) => (format!("{name}: {problem}"), true),
                    None => (name, false),
                }
            });
        news.collect()
    }
}
