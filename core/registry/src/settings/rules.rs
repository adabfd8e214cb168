//! Decides what the flags of the masters and the commands of administrators do to the settings.
//!
//! The latest deliberate act wins: a command, or a flag that has changed since its master last
//! submitted it. A restart, a failover, a join and a restore are not such acts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caprock_proto::caprock::registry::{GivenFlag, SettingRecord};
use serde_json::Value;

use super::Need;
use crate::request_digest;

/// No master has this ID. As the only one that gives a flag, it marks a value that is
/// [kept](Effect::Kept). A value that has merely outlived its masters, as in a restore, must stay.
const RUNNING_TASKS: u64 = 0;

/// The text of each flag that a master has, by its name.
pub type Flags = BTreeMap<String, String>;

/// The settings in plaintext.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub records: BTreeMap<String, SettingRecord>,
    /// The encrypted settings whose key is missing. Only a command replaces them.
    pub locked: BTreeSet<String>,
    /// The members at the time of the first submission. All others have joined later.
    pub founders: Vec<u64>,
    /// The members that have submitted their flags.
    pub submitters: Vec<u64>,
}

/// The flags of one master, and the facts that decide their effect.
#[derive(Clone, Copy, Debug)]
pub struct Submission<'a> {
    pub member: u64,
    pub flags: &'a Flags,
    /// The current members, or `None` if they are unknown.
    pub members: Option<&'a BTreeSet<u64>>,
    /// The settings whose default could cut off an agent or a framework with tasks.
    pub in_use: &'a [&'a str],
    /// The conflicts that the flags must not create.
    pub needs: &'a [Need],
}

/// What a submission has done to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The flag is the new value.
    Set,
    /// The default has returned, because the last master has removed the flag.
    Cleared,
    /// The last master has removed the flag, but running tasks may depend on the value.
    Kept,
    /// The default has returned, because no task depends on a kept value any more.
    Released,
    /// The flag differs from the value, and has no effect.
    Ignored,
    /// The value stays, because the flag or its removal would create this conflict.
    Refused(Need),
}

impl Settings {
    /// Returns the value of a setting, unless it has its default.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.records.get(name)?.value.as_deref()
    }

    /// Returns the masters whose flag differs from the value of a setting.
    pub fn overridden(&self, name: &str) -> Vec<u64> {
        let digest = self.value(name).map(digest_of);
        let given = self.records.get(name).into_iter().flat_map(|it| &it.given);
        let differing = given.filter(|it| Some(&it.digest) != digest.as_ref());
        let members = differing.map(|it| it.member);
        members.filter(|id| self.submitters.contains(id)).collect()
    }

    /// Returns the settings that only running tasks keep from returning to their defaults.
    pub fn kept(&self) -> impl Iterator<Item = &str> {
        let kept = self.records.iter().filter(|(_, record)| is_kept(record));
        kept.map(|(name, _)| name.as_str())
    }

    /// Sets a value for an administrator, or restores the default.
    pub fn set(&mut self, name: &str, value: Option<&str>) {
        self.note_command(name, value);
        self.locked.remove(name);
        let record = self.record(name);
        record.value = value.map(str::to_owned);
        record.by_command = true;
        record.given.retain(|it| it.member != RUNNING_TASKS);
    }

    /// Applies the flags of a master. Repeating a submission changes nothing.
    pub fn submit(&mut self, submission: Submission<'_>) -> Vec<(String, Effect)> {
        let member = submission.member;
        if self.founders.is_empty() {
            self.founders = submission
                .members
                .map_or_else(|| vec![member], |all| all.iter().copied().collect());
        }
        let before = self.clone();
        let names = self.records.keys().chain(submission.flags.keys());
        let names = names.filter(|name| !self.locked.contains(*name));
        let names: BTreeSet<String> = names.cloned().collect();
        let mut effects = BTreeMap::new();
        for name in names {
            let effect = match submission.flags.get(&name) {
                Some(text) => self.give(&name, text, member),
                None => self
                    .withdraw(&name, submission)
                    .or_else(|| self.release(&name, submission.in_use)),
            };
            effects.extend(effect.map(|effect| (name, effect)));
        }
        // The other flags still apply, and the refused one counts as submitted. It therefore cannot
        // block later commits, or take effect unexpectedly when the conflict ends.
        while let Some(need) = self.new_conflict(&before, submission.needs) {
            let name = need.cause(&before);
            self.take_back(name, &before);
            effects.insert(name.to_owned(), Effect::Refused(need));
        }
        self.records
            .retain(|_, it| it.value.is_some() || it.by_command || !it.given.is_empty());
        self.forget_unlisted();
        if !self.submitters.contains(&member) {
            self.submitters.push(member);
        }
        effects.into_iter().collect()
    }

    fn take_back(&mut self, name: &str, before: &Self) {
        let (earlier, record) = (before.records.get(name), self.record(name));
        record.value = earlier.and_then(|it| it.value.clone());
        record.by_command = earlier.is_some_and(|it| it.by_command);
    }

    fn give(&mut self, name: &str, text: &str, member: u64) -> Option<Effect> {
        let (submitters, is_founder) = (self.submitters.clone(), self.founders.contains(&member));
        let (record, digest) = (self.record(name), digest_of(text));
        let mut same = record.given.iter().filter(|it| it.digest == digest);
        let is_first = !submitters.contains(&member);
        let applies = if is_first {
            // The leader submits first, so it wins a conflict. A master that is restored with the
            // file of any lost master must not undo the changes that have followed it.
            let is_taken = record
                .given
                .iter()
                .any(|it| submitters.contains(&it.member));
            is_founder && !record.by_command && !is_taken && same.next().is_none()
        } else if same.any(|it| it.member == member) {
            return None;
        } else {
            true
        };
        let differs = record.value.as_deref().map(digest_of).as_ref() != Some(&digest);
        record
            .given
            .retain(|it| it.member != member && it.member != RUNNING_TASKS);
        record.given.push(GivenFlag { member, digest });
        if !applies {
            return differs.then_some(Effect::Ignored);
        }
        // A flag that only repeats the value does not take it over from an administrator.
        if differs {
            record.value = Some(text.to_owned());
            record.by_command = false;
        }
        differs.then_some(Effect::Set)
    }

    fn withdraw(&mut self, name: &str, submission: Submission<'_>) -> Option<Effect> {
        let submitters = &self.submitters;
        let record = self.records.get_mut(name)?;
        let mut given = record.given.iter();
        let place = given.position(|it| it.member == submission.member)?;
        record.given.remove(place);
        // Before a master's first submission, its entry is that of a master before a restore.
        let has_removed = submitters.contains(&submission.member);
        let still_gives = |it: &GivenFlag| {
            submitters.contains(&it.member)
                && submission
                    .members
                    .is_none_or(|all| all.contains(&it.member))
        };
        let is_held = record.by_command || record.given.iter().any(still_gives);
        if !has_removed || is_held || record.value.is_none() {
            return None;
        }
        if submission.in_use.contains(&name) {
            record.given = vec![GivenFlag {
                member: RUNNING_TASKS,
                digest: Bytes::new(),
            }];
            return Some(Effect::Kept);
        }
        record.value = None;
        Some(Effect::Cleared)
    }

    fn release(&mut self, name: &str, in_use: &[&str]) -> Option<Effect> {
        let record = self.records.get_mut(name)?;
        if !is_kept(record) || in_use.contains(&name) {
            return None;
        }
        record.value = None;
        record.given.clear();
        Some(Effect::Released)
    }

    fn record(&mut self, name: &str) -> &mut SettingRecord {
        let new = || SettingRecord {
            name: name.to_owned(),
            ..SettingRecord::default()
        };
        self.records.entry(name.to_owned()).or_insert_with(new)
    }
}

fn is_kept(record: &SettingRecord) -> bool {
    let is_marked = matches!(&record.given[..], [only] if only.member == RUNNING_TASKS);
    is_marked && record.value.is_some() && !record.by_command
}

/// Identifies a value. The layout of JSON does not count.
fn digest_of(text: &str) -> Bytes {
    let json = serde_json::from_str::<Value>(text).map(|json| json.to_string());
    request_digest(&[json.as_deref().unwrap_or(text).as_bytes()])
}
