//! The leader's in-memory state, which is discarded at the end of its leadership.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis};
use caprock_proto::mesos::v1::MasterInfo;

use crate::agents::Agents;
use crate::agents::machines::Windows;
use crate::agents::pacing::Pace;
use crate::agents::removal_limit::RemovalLimit;
use crate::allocate::Allocation;
use crate::claims::held::HeldCalls;
use crate::config::Config;
use crate::frameworks::catch_up::Unresolved;
use crate::frameworks::event_streams::Sessions;
use crate::frameworks::grace::Departures;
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

/// The leader's state beyond the registry. It does not duplicate any registry data.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub term: Term,
    /// See [`LeaderView::serial`].
    pub serial: u64,
    pub elected_at: Millis,
    /// See [`LeaderView::announced_by`].
    pub announced_by: Millis,
    /// The master's info. Its ID is the prefix of all IDs generated in this leadership.
    pub master: Arc<MasterInfo>,
    pub sessions: Sessions,
    /// For each resumed stream, the tasks and executors in the scheduler's view that cannot be
    /// reported until their agents attach.
    pub unresolved: BTreeMap<SessionId, Unresolved>,
    pub offers: Offers,
    pub rescinded: RescindedOffers,
    pub filters: Filters,
    pub agents: Agents,
    /// The schedule on which agents attach.
    pub pace: Pace,
    /// Agents that have not been pinged in this round yet, with their sequence numbers.
    pub unsent_pings: VecDeque<(AgentId, u64)>,
    pub proposals: Proposals,
    pub updates: Updates,
    pub allocation: Allocation,
    /// The tasks and executors of uncommitted launches.
    pub launching: Launching,
    pub exits: Exits,
    pub pending_accepts: PendingAccepts,
    pub held_job_calls: HeldCalls,
    pub departures: Departures,
    /// Frameworks from before the election that have not resubscribed yet.
    pub recovered_frameworks: BTreeSet<FrameworkId>,
    /// Frameworks known only from agent reports, with their deadlines to subscribe.
    pub awaited: BTreeMap<FrameworkId, Millis>,
    /// Frameworks whose disconnection is waiting to be committed.
    pub disconnecting: BTreeSet<FrameworkId>,
    /// Frameworks whose removal may or may not be in the log.
    pub doubtful_removals: BTreeSet<FrameworkId>,
    /// See [`LeaderView::silent_agents`].
    pub silent_agents: rpds::RedBlackTreeMapSync<caprock_model::AgentId, Millis>,
    /// See [`LeaderView::unanswered`].
    pub unanswered: rpds::RedBlackTreeMapSync<caprock_model::AgentId, Millis>,
    /// The maintenance windows as last reported to frameworks.
    pub windows: Windows,
    pub inverse: InverseOffers,
    pub removal_limit: RemovalLimit,
    /// The last time at which this leader saw that no imported agent had switched to Caprock yet.
    pub unswitched_at: Millis,
    /// The last time at which an old Mesos master was known to lead in ZooKeeper.
    pub displaced_at: Option<Millis>,
    pub new_ids: NewIds,
}

impl LeaderState {
    pub fn new(
        config: &Config,
        (term, serial): (Term, u64),
        now: Millis,
        master: MasterInfo,
    ) -> Self {
        let allocation = Allocation::new(config);
        let new_ids = NewIds::new(&master);
        Self {
            term,
            serial,
            elected_at: now,
            announced_by: now,
            unswitched_at: now,
            displaced_at: None,
            master: Arc::new(master),
            sessions: Sessions::default(),
            unresolved: BTreeMap::new(),
            offers: Offers::default(),
            rescinded: RescindedOffers::default(),
            filters: Filters::default(),
            agents: Agents::default(),
            pace: Pace::default(),
            unsent_pings: VecDeque::new(),
            proposals: Proposals::new(serial),
            updates: Updates::default(),
            allocation,
            launching: Launching::default(),
            exits: Exits::default(),
            pending_accepts: PendingAccepts::default(),
            held_job_calls: HeldCalls::default(),
            departures: Departures::default(),
            recovered_frameworks: BTreeSet::new(),
            awaited: BTreeMap::new(),
            disconnecting: BTreeSet::new(),
            doubtful_removals: BTreeSet::new(),
            silent_agents: rpds::RedBlackTreeMapSync::new_sync(),
            unanswered: rpds::RedBlackTreeMapSync::new_sync(),
            windows: Windows::default(),
            inverse: InverseOffers::default(),
            removal_limit: RemovalLimit::default(),
            new_ids,
        }
    }

    pub fn view(&self, metrics: &Counters, paused: DurationMs) -> LeaderView {
        LeaderView {
            term: self.term,
            serial: self.serial,
            elected_at: self.proposals.log_age.election().at,
            paused,
            announced_by: self.announced_by,
            master: Arc::clone(&self.master),
            offers: self.offers.view().clone(),
            supply: Arc::clone(self.allocation.supply()),
            connected_frameworks: self.sessions.connected().clone(),
            connected_agents: self.agents.connected().clone(),
            waiting_agents: self.agents.waiting().clone(),
            silent_agents: self.silent_agents.clone(),
            unanswered: self.unanswered.clone(),
            agent_health: self.agents.health().clone(),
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
            keys_expired_to: self.proposals.log_age.expired_to(),
        }
    }
}
