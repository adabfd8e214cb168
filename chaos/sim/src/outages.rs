//! Failures of masters that outlast every timeout, with default settings on both sides. The
//! schedulers set no `failover_timeout`, wait for five heartbeats, and never leave by themselves.

use caprock_leader::{Input, RequestId, SessionId};
use caprock_proto::caprock::registry::SubscribeAttempt;

use crate::case::Case;
use crate::event::{Event, What};
use crate::fault::Fault;
use crate::framework::Profile;
use crate::network::{End, Payload, PipeId};
use crate::node::Node;
use crate::pace::Pace;
use crate::rng::Rng;
use crate::world::World;

const MINUTE: i64 = 60_000;
/// The silence after which a scheduler that follows Mesos' advice closes its connection.
const FIVE_HEARTBEATS: i64 = 75_000;

/// Returns the seeds with this scenario. They start after the fixed seeds of the other scenarios.
pub fn seeds() -> impl Iterator<Item = u64> {
    (0..u64::MAX).filter(|seed| is_chosen(*seed))
}

pub(crate) fn is_chosen(seed: u64) -> bool {
    seed >= 5_000 && seed % 20 == 7 && !crate::jobs::short_tasks::is_chosen(seed)
}

impl Case {
    pub(crate) fn of_long_outages(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 86);
        let mut case = Self {
            pace: Pace::Real,
            agents: 2,
            frameworks: vec![0, 1, 2, 3],
            trouble: 5 * MINUTE,
            has_default_schedulers: true,
            ..Self::calm(seed)
        };
        for _ in 0..6 {
            let ms = MINUTE * *rng.pick(&[3, 3, 25]).unwrap_or(&3);
            let pause = |member| Fault::PauseMember { member, ms };
            let faults = match rng.below(6) {
                0 => vec![Fault::CrashLeader { back: ms }],
                1 => vec![Fault::IsolateLeader { one_way: false, ms }],
                2 => vec![pause(rng.index(case.members))],
                3 => (0..case.members).map(pause).collect(),
                _ => vec![Fault::PauseLeader { ms }],
            };
            for fault in faults {
                case.add_fault(case.trouble, fault);
            }
            // Further elections happen while the schedulers are still away.
            for _ in 0..rng.below(3) {
                let to = rng.index(case.members);
                let at = case.trouble + rng.between(MINUTE / 6, 2 * MINUTE);
                case.add_fault(at, Fault::TransferLeader { to });
            }
            case.trouble += ms + 4 * MINUTE;
        }
        case
    }
}

impl World {
    pub(crate) fn with_default_schedulers(mut self) -> Self {
        if self.case.has_default_schedulers {
            for framework in &mut self.frameworks {
                framework.info.failover_timeout = None;
                framework.profile = Profile::steady();
            }
        }
        self
    }

    /// Draws the time after which one end of a stalled pipe closes it.
    pub(crate) fn silence_timeout(&mut self, pipe: PipeId, end: End) -> i64 {
        let keepalive = self.case.pace.keepalive();
        match self.network.pipes[&pipe].node(end) {
            Node::Scheduler(_) if self.case.has_default_schedulers => FIVE_HEARTBEATS,
            _ => self.rngs.network.between(keepalive, 2 * keepalive),
        }
    }

    /// Starts the timeout of a default scheduler's SUBSCRIBE, and returns its number. The first
    /// scheduler stands for the clients that send none.
    pub(crate) fn begin_attempt(
        &mut self,
        number: usize,
        pipe: PipeId,
    ) -> Option<Box<SubscribeAttempt>> {
        if !self.case.has_default_schedulers {
            return None;
        }
        let end = End::Client;
        self.after(FIVE_HEARTBEATS, Event::Suspect { pipe, end });
        let attempt = SubscribeAttempt {
            scheduler: format!("scheduler{number}"),
            number: pipe,
            moves: self.frameworks[number].id.is_some(),
        };
        (number > 0).then(|| Box::new(attempt))
    }

    /// Lets a thawed member forward a numbered SUBSCRIBE that its sender has given up, before it
    /// notices the closed connection. Returns whether the call was such a SUBSCRIBE.
    pub(crate) fn forward_late(&mut self, member: usize, request: RequestId, what: &What) -> bool {
        let What::Subscribe {
            caller,
            pipe,
            subscribe,
            id,
        } = what
        else {
            return false;
        };
        let known = self.network.pipes.get(pipe);
        if caller.attempt.is_none() || known.is_some_and(|it| it.is_open(End::Client)) {
            return false;
        }
        let serves = |it: &usize| self.is_in_office(*it) && self.members[*it].process.is_up();
        let Some(leader) = self.quorum.leader.filter(|it| *it != member).filter(serves) else {
            return false;
        };
        self.requests.remove(&request);
        let mut caller = caller.clone();
        (caller.through_gateway, caller.view) = (true, None);
        let upstream = self.open_pipe(Node::Member(member), Node::Member(leader));
        let input = Input::Subscribe {
            request,
            caller,
            session: SessionId(upstream),
            stream_id: format!("stream-{upstream}"),
            framework_id: id.clone(),
            subscribe: subscribe.clone(),
        };
        self.step_member(leader, input);
        self.reset_pipe_after(upstream, 1_000);
        true
    }

    fn reset_pipe_after(&mut self, pipe: PipeId, delay: i64) {
        for to in [End::Server, End::Client] {
            let payload = Box::new(Payload::End);
            self.after(delay, Event::Arrive { pipe, to, payload });
        }
    }
}
