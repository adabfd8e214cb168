//! Carries the facts about encryption keys on heartbeats: each member reports which keys it has,
//! and the leader tells it if it lacks one. The keys themselves never pass through this crate.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use caprock_quorum::{HeldKeys, Key, KeyId, Keys, Survey};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::MemberId;

/// The application's encryption keys. It is asked for every heartbeat, so it must not block.
pub trait KeySource: Debug + Send + Sync {
    /// Returns the keys that this member has.
    fn held(&self) -> HeldKeys;
    /// Returns the keys that the applied state needs.
    fn needed(&self) -> Vec<Key>;
}

/// What this member has heard about keys, as a leader and as a follower.
#[derive(Debug)]
pub(crate) struct KeyReports {
    source: Option<Arc<dyn KeySource>>,
    state: Mutex<State>,
    /// Signals that a member's report differs from its previous one.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The last answer of each member. A member without a key source sends no report.
    reports: BTreeMap<MemberId, Option<HeldKeys>>,
    /// What this leader tells the members that lack a key.
    verdicts: BTreeMap<MemberId, String>,
    /// What the leader has told this member.
    own_verdict: String,
}

impl KeyReports {
    pub(crate) fn new(source: Option<Arc<dyn KeySource>>) -> Self {
        Self {
            source,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Records the verdict in a heartbeat, and returns the report for the response.
    pub(crate) fn answer(&self, verdict: &str) -> Option<pb::HeldKeys> {
        let held = self.source.as_ref()?.held();
        verdict.clone_into(&mut self.state.lock().own_verdict);
        let id = |id: &KeyId| Bytes::copy_from_slice(id);
        Some(pb::HeldKeys {
            stored: held.stored.iter().map(id).collect(),
            given: held.given.iter().map(id).collect(),
            ignores_ca: held.ignores_ca,
            cannot_fetch: held.cannot_fetch,
        })
    }

    /// Records a member's response to a heartbeat.
    pub(crate) fn note(&self, member: MemberId, report: Option<&pb::HeldKeys>) {
        let id = |id: &Bytes| KeyId::try_from(&id[..]).ok();
        let held = report.map(|report| HeldKeys {
            stored: report.stored.iter().filter_map(id).collect(),
            given: report.given.iter().filter_map(id).collect(),
            ignores_ca: report.ignores_ca,
            cannot_fetch: report.cannot_fetch,
        });
        if self.state.lock().reports.insert(member, held.clone()) != Some(held) {
            self.changed.notify_one();
        }
    }

    /// Returns whether this member's keys are unknown because it has not answered a heartbeat yet.
    pub(crate) fn is_pending(&self, member: MemberId) -> bool {
        self.source.is_some() && !self.state.lock().reports.contains_key(&member)
    }

    /// Returns the facts for a survey by this member.
    pub(crate) fn facts(&self, me: MemberId) -> Keys {
        let Some(source) = &self.source else {
            return Keys::default();
        };
        let (needed, own) = (source.needed(), source.held());
        let state = self.state.lock();
        let others = state.reports.iter();
        let others = others.filter_map(|(id, held)| Some((*id, held.clone()?)));
        let held = others.chain([(me, own)]).collect();
        Keys { needed, held }
    }

    /// Decides what the next heartbeats say. There is no survey unless this member leads.
    pub(crate) fn judge(&self, survey: Option<&Survey>) {
        let Some(survey) = survey else {
            let mut state = self.state.lock();
            state.reports.clear();
            state.verdicts.clear();
            return;
        };
        let verdict = |id: &MemberId| Some((*id, survey.key_for_readiness(*id)?.to_string()));
        self.state.lock().verdicts = survey.members.keys().filter_map(verdict).collect();
    }

    /// Returns the text for a heartbeat to this member, which is empty if it lacks no key.
    pub(crate) fn verdict_on(&self, member: MemberId) -> String {
        self.state
            .lock()
            .verdicts
            .get(&member)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns which key this member lacks, according to the last heartbeat.
    pub(crate) fn own_verdict(&self) -> Option<String> {
        Some(self.state.lock().own_verdict.clone()).filter(|it| !it.is_empty())
    }
}
