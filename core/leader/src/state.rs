//! The soft state of one leadership: everything here is lost with it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, Millis};
use caprock_proto::mesos::v1::MasterInfo;

use crate::agents::Agents;
use crate::agents::drains::Drains;
use crate::agents::machines::Windows;
use crate::agents::pacing::Pace;
use crate::agents::removal_limit::RemovalLimit;
use crate::allocate::Allocation;
use crate::config::Config;
use crate::frameworks::catch_up::Unresolved;
use crate::frameworks::sessions::Sessions;
use crate::ids::NewIds;
use crate::input::{SessionId, Term};
use crate::metrics::Counters;
use crate::offers::Offers;
use crate::offers::accept::launch::Launching;
use crate::offers::accept::pending::PendingAccepts;
use crate::offers::filters::Filters;
use crate::offers::inverse::InverseOffers;
use crate::offers::rescinded::RescindedOffers;
use crate::proposals::Proposals;
use crate::tasks::executors::Exits;
use crate::tasks::updates::Updates;
use crate::view::LeaderView;

/// What a leader knows beyond the registry. It keeps no copy of what the registry holds.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub term: Term,
    pub elected_at: Millis,
    /// Its id is the prefix of all ids made in this leadership.
    pub master: Arc<MasterInfo>,
    pub sessions: Sessions,
    /// Parts of the views of resumed streams that wait for their agents.
    pub unresolved: BTreeMap<SessionId, Unresolved>,
    pub offers: Offers,
    pub rescinded: RescindedOffers,
    pub filters: Filters,
    pub agents: Agents,
    /// When which agent attaches.
    pub pace: Pace,
    /// Agents whose ping of this round has not left yet, with its number.
    pub unsent_pings: VecDeque<(AgentId, u64)>,
    pub proposals: Proposals,
    pub updates: Updates,
    pub allocation: Allocation,
    /// Tasks and executors of launches on their way through the log.
    pub launching: Launching,
    pub exits: Exits,
    pub pending_accepts: PendingAccepts,
    /// Frameworks that were there before the election and have not come back yet.
    pub recovered_frameworks: BTreeSet<FrameworkId>,
    /// Frameworks that only agents have reported, and until when they may subscribe.
    pub awaited: BTreeMap<FrameworkId, Millis>,
    /// Frameworks whose disconnection is on its way through the log.
    pub disconnecting: BTreeSet<FrameworkId>,
    /// Frameworks whose removal may or may not be in the log.
    pub doubtful_removals: BTreeSet<FrameworkId>,
    pub drains: Drains,
    /// See [`LeaderView::silent_agents`].
    pub silent_agents: rpds::RedBlackTreeMapSync<caprock_model::AgentId, Millis>,
    /// What frameworks know of the maintenance schedule.
    pub windows: Windows,
    pub inverse: InverseOffers,
    pub removal_limit: RemovalLimit,
    pub new_ids: NewIds,
}

impl LeaderState {
    pub fn new(config: &Config, term: Term, now: Millis, master: MasterInfo) -> Self {
        let allocation = Allocation::new(config, term);
        let new_ids = NewIds::new(&master);
        let agents = Agents::new(&master);
        Self {
            term,
            elected_at: now,
            master: Arc::new(master),
            sessions: Sessions::default(),
            unresolved: BTreeMap::new(),
            offers: Offers::default(),
            rescinded: RescindedOffers::default(),
            filters: Filters::default(),
            agents,
            pace: Pace::default(),
            unsent_pings: VecDeque::new(),
            proposals: Proposals::new(term),
            updates: Updates::default(),
            allocation,
            launching: Launching::default(),
            exits: Exits::default(),
            pending_accepts: PendingAccepts::default(),
            recovered_frameworks: BTreeSet::new(),
            awaited: BTreeMap::new(),
            disconnecting: BTreeSet::new(),
            doubtful_removals: BTreeSet::new(),
            drains: Drains::default(),
            silent_agents: rpds::RedBlackTreeMapSync::new_sync(),
            windows: Windows::default(),
            inverse: InverseOffers::default(),
            removal_limit: RemovalLimit::default(),
            new_ids,
        }
    }

    pub fn view(&self, metrics: &Counters) -> LeaderView {
        LeaderView {
            term: self.term,
            elected_at: self.elected_at,
            master: Arc::clone(&self.master),
            offers: self.offers.view().clone(),
            connected_frameworks: self.sessions.connected().clone(),
            connected_agents: self.agents.connected().clone(),
            silent_agents: self.silent_agents.clone(),
            attached_at: self.agents.attached_at().clone(),
            inverse_offers: self.inverse.view().clone(),
            inverse_answers: self.inverse.answers().clone(),
            mass_loss: self.removal_limit.alarm(),
            unconfirmed_agents: self.agents.unconfirmed(),
            metrics: metrics.values().clone(),
            task_ends: metrics.task_ends().clone(),
            framework_task_ends: metrics.framework_task_ends().clone(),
            operation_ends: metrics.operation_ends().clone(),
            refusals: self.filters.by_role().clone(),
        }
    }
}
