//! What a running member knows about its own epoch and about others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use caprock_quorum::epochs::{Claim, Ruling, Testimony};
use caprock_tls::Tls;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::network::{Channels, Throttle};
use crate::{MemberId, Options};

/// The shortest time without a leader after which a quorum no longer counts as working.
const BREAK_MIN: Duration = Duration::from_secs(5);
/// The shortest interval between periodic questions to the agents.
const WITNESS_INTERVAL: Duration = Duration::from_millis(1_900);
/// How long a claim or a ruling counts. It spans two periodic rounds.
const REMEMBERED: Duration = Duration::from_secs(5);
/// How long a recovered master waits for a rival with a newer log before it first serves. A tool
/// starts all survivors within this time, and it is well below the timeout of a command.
const RIVAL_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct Standing {
    break_after: Duration,
    started_at: Instant,
    state: Mutex<State>,
    warned: Throttle,
}

#[derive(Default)]
struct State {
    /// When this member last had a leader, if it has had one without a break since its quorum was
    /// found to work.
    led_at: Option<Instant>,
    witnesses_asked_at: Option<Instant>,
    /// The claims of the members of other epochs that have sent a request, by epoch and member.
    claims: BTreeMap<(u64, MemberId), (Instant, Claim)>,
    leader_gave_way_to: Option<u64>,
    gives_way_to: u64,
    /// The latest ruling that names another epoch.
    ruling: Option<(Instant, Ruling)>,
    to_previous: Option<(Option<Tls>, Arc<Channels>)>,
}

impl Standing {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            break_after: BREAK_MIN.max(options.recently() * 2),
            started_at: Instant::now(),
            state: Mutex::default(),
            warned: Throttle::default(),
        }
    }

    pub(crate) fn has_kept_working(&self) -> bool {
        let led_at = self.state.lock().led_at;
        led_at.is_some_and(|at| at.elapsed() < self.break_after)
    }

    /// Returns whether other survivors, which a tool has recovered too, may still be starting.
    pub(super) fn awaits_rivals(&self, own: Claim) -> bool {
        let is_recovered = own.origin.is_some_and(|it| it.log.is_some());
        is_recovered && !own.has_served && self.started_at.elapsed() < RIVAL_WAIT
    }

    pub(super) fn confirm(&self) {
        let mut state = self.state.lock();
        state.led_at = Some(Instant::now());
        (state.ruling).take_if(|(_, ruling)| matches!(ruling, Ruling::Wait(_)));
    }

    /// Records that this member has a leader. After a break, or a pause of the process, that does
    /// not count until the quorum is confirmed again.
    pub(crate) fn note_leader(&self) {
        let mut state = self.state.lock();
        let unbroken = state.led_at.filter(|at| at.elapsed() < self.break_after);
        state.led_at = unbroken.map(|_| Instant::now());
    }

    /// Records what a member of this cluster has reported in its request.
    pub(crate) fn note_request(&self, own: Claim, request: &pb::IdentifyRequest) {
        let Ok(claim) = request.claim.parse::<Claim>() else {
            return;
        };
        let mut state = self.state.lock();
        if claim.epoch != own.epoch || claim.is_rival_of(own) {
            state.claims.retain(|_, (at, _)| at.elapsed() < REMEMBERED);
            let key = (claim.epoch, request.member_id);
            state.claims.insert(key, (Instant::now(), claim));
        } else if request.gives_way_to != 0 {
            state.leader_gave_way_to = Some(request.gives_way_to);
        }
    }

    /// Returns what other members have recently reported without being asked.
    pub(super) fn unasked(&self) -> Testimony {
        let state = self.state.lock();
        let claims = state.claims.values();
        let recent = claims.filter(|(at, _)| at.elapsed() < REMEMBERED);
        Testimony {
            masters: recent.map(|(_, claim)| *claim).collect(),
            agents: Vec::new(),
            leader_gave_way_to: state.leader_gave_way_to,
        }
    }

    pub(super) fn witnesses_are_due(&self) -> bool {
        let asked_at = &mut self.state.lock().witnesses_asked_at;
        let is_due = asked_at.is_none_or(|at| at.elapsed() >= WITNESS_INTERVAL);
        if is_due {
            *asked_at = Some(Instant::now());
        }
        is_due
    }

    /// Returns the epoch to which this leader gives way, or 0.
    pub(crate) fn gives_way_to(&self) -> u64 {
        self.state.lock().gives_way_to
    }

    pub(super) fn set_gives_way_to(&self, epoch: u64) {
        self.state.lock().gives_way_to = epoch;
    }

    pub(super) fn note_ruling(&self, epoch: u64, ruling: Ruling) {
        match ruling {
            Ruling::Continue | Ruling::GiveWay(_) => return,
            _ if !self.warned.allows() => {}
            Ruling::Wait(other_epoch) => tracing::warn!(
                epoch,
                other_epoch,
                "not serving while masters or agents follow another epoch; stop the masters of \
                 the epoch that should end"
            ),
            Ruling::Conflict(other_epoch) => tracing::error!(
                epoch,
                other_epoch,
                "masters or agents follow another epoch of this cluster; stop the masters of the \
                 epoch that should end, and run `caprock quorum recover` if agents reject the rest"
            ),
        }
        self.state.lock().ruling = Some((Instant::now(), ruling));
    }

    /// Returns the recent ruling about another epoch, if there is one.
    pub(crate) fn ruling(&self) -> Ruling {
        let ruling = self.state.lock().ruling;
        let recent = ruling.filter(|(at, _)| at.elapsed() < REMEMBERED);
        recent.map_or(Ruling::Continue, |(_, ruling)| ruling)
    }

    /// Returns connections to the members from before a recovery. They accept the certificates
    /// that the recovery has revoked, because those members have to learn of it.
    pub(super) fn channels_to_previous(&self, options: &Options) -> Arc<Channels> {
        let mut state = self.state.lock();
        let (lenient, channels) = state.to_previous.get_or_insert_with(|| {
            let own = options.tls.as_ref();
            // Without random numbers the usual connector still reaches the members not revoked.
            let lenient = own.and_then(|own| own.without_certificates().ok());
            let lease = Duration::from_millis(options.lease_ms());
            let channels = Channels::new(lease, lenient.as_ref().or(own), options.world.clone());
            (lenient, Arc::new(channels))
        });
        if let Some((lenient, own)) = lenient.as_ref().zip(options.tls.as_ref()) {
            let mut material = own.material();
            material.revoked.clear();
            if let Err(error) = lenient.replace(material) {
                tracing::warn!(%error, "cannot use this member's certificate for previous members");
            }
        }
        channels.clone()
    }
}
