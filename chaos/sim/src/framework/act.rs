//! The actions that schedulers initiate.

use caprock_leader::Caller;
use caprock_proto::mesos::v1::scheduler::{self, call};
use caprock_proto::mesos::v1::{AgentId, ExecutorId, FrameworkId, OfferId, TaskId};

use super::profile::Action;
use crate::event::{Event, What};
use crate::network::End;
use crate::node::Node;
use crate::request::Asked;
use crate::world::World;

impl World {
    pub fn scheduler_acts(&mut self, number: usize, life: u32) {
        if !self.frameworks[number].process.lives(life) {
            return;
        }
        let framework = &self.frameworks[number];
        if framework.stream.is_none() {
            let here = self.quiet || framework.away_until <= self.now;
            if framework.subscribing.is_none() && here {
                self.subscribe(number);
            }
        } else if self.quiet {
            // Release hoarded offers, because pending jobs need these resources.
            while self.user.needs_offers && !self.frameworks[number].offers.is_empty() {
                self.decline(number);
            }
            if self.user.needs_offers {
                self.decline_unconfirmed(number);
            }
            self.wind_up(number);
        } else {
            self.do_something(number);
        }
        let tick = self.case.pace.tick();
        let delay = if self.quiet {
            tick * 4
        } else {
            self.rngs.frameworks.between(tick / 10, tick * 3 / 2)
        };
        let framework = number;
        self.after(delay, Event::SchedulerActs { framework, life });
    }

    /// Returns the member that a scheduler believes to be the leader.
    fn guess_leader(&mut self) -> usize {
        let percent = match self.case.has_default_schedulers {
            true => 25,
            false => 5,
        };
        let wrong = !self.quiet && self.rngs.frameworks.chance(percent);
        match self.quorum.leader {
            Some(leader) if !wrong => leader,
            _ => self.rngs.frameworks.index(self.members.len()),
        }
    }

    fn subscribe(&mut self, number: usize) {
        let member = self.guess_leader();
        let (here, there) = (Node::Scheduler(number), Node::Member(member));
        if !self.members[member].process.alive || !self.network.talk(here, there) {
            return;
        }
        let pipe = self.open_pipe(here, there);
        let framework = &mut self.frameworks[number];
        if let Some(previous) = framework.subscribing.replace(pipe) {
            self.close_pipe(previous, End::Client);
        }
        let attempt = self.begin_attempt(number, pipe);
        let framework = &mut self.frameworks[number];
        let caller = Caller {
            attempt,
            view: framework.transparent.as_mut().map(|it| it.resume()),
            ..Caller::default()
        };
        let mut info = framework.info.clone();
        info.id = framework.id.clone().map(|value| FrameworkId { value });
        let what = What::Subscribe {
            caller,
            pipe,
            subscribe: call::Subscribe {
                framework_info: info,
                ..call::Subscribe::default()
            },
            id: framework.id.clone(),
        };
        self.call(here, member, what, Asked::Subscribe(pipe));
    }

    pub fn scheduler_calls(&mut self, number: usize, kind: call::Type, call: scheduler::Call) {
        let framework = self.frameworks[number].id.clone().unwrap_or_default();
        let asked = match kind {
            call::Type::Teardown => Asked::Teardown { framework },
            _ => Asked::Other,
        };
        self.scheduler_asks(number, kind, call, asked);
    }

    pub fn scheduler_asks(
        &mut self,
        number: usize,
        kind: call::Type,
        call: scheduler::Call,
        asked: Asked,
    ) {
        let framework = &self.frameworks[number];
        let (Some(id), Some(stream)) = (framework.id.clone(), framework.stream) else {
            return;
        };
        let server = self.network.pipes.get(&stream);
        let Some(Node::Member(member)) = server.map(|pipe| pipe.node(End::Server)) else {
            return;
        };
        let call = scheduler::Call {
            r#type: Some(kind as i32),
            framework_id: Some(FrameworkId { value: id }),
            ..call
        };
        let caller = Caller {
            stream_id: Some(format!("stream-{stream}")),
            ..Caller::default()
        };
        let accept = (kind == call::Type::Accept).then(|| call.clone());
        let declined = call.decline.as_ref().map(|it| it.offer_ids.clone());
        let offers = declined.or_else(|| Some(call.accept.as_ref()?.offer_ids.clone()));
        let what = What::Call { caller, call };
        let request = self.call(Node::Scheduler(number), member, what, asked);
        let unconfirmed = &mut self.frameworks[number].unconfirmed_offers;
        unconfirmed.extend(offers.map(|offers| (request, offers)));
        if let (Some(transparent), Some(call)) = (&mut self.frameworks[number].transparent, accept)
        {
            transparent.note_call(request, &call);
        }
    }

    fn do_something(&mut self, number: usize) {
        if self.borrow_or_reclaim(number) {
            return;
        }
        let rng = &mut self.rngs.frameworks;
        let Some(action) = self.frameworks[number].profile.choose(rng) else {
            return;
        };
        let known = self.frameworks[number].tasks.len();
        let at = self.rngs.frameworks.index(known);
        let task = self.frameworks[number].tasks.keys().nth(at).cloned();
        let task_id = TaskId {
            value: task.unwrap_or_default(),
        };
        let empty = scheduler::Call::default;
        let is_transparent = self.frameworks[number].transparent.is_some();
        match action {
            Action::ReconcileAll | Action::ReconcileOne if is_transparent => {}
            // A gateway resubscribes only after it has lost its stream.
            Action::FailOver if is_transparent => self.hang_up(number),
            Action::UseOffers => self.use_offers(number),
            Action::Decline => self.decline(number),
            Action::Hoard => {}
            Action::Suppress => self.scheduler_calls(number, call::Type::Suppress, empty()),
            Action::Revive => self.scheduler_calls(number, call::Type::Revive, empty()),
            Action::Kill => self.kill(number, task_id),
            Action::ReconcileAll => self.reconcile(number, Vec::new()),
            Action::ReconcileOne => self.reconcile(number, vec![task_id]),
            Action::Update => self.update_framework(number),
            Action::Teardown => self.scheduler_calls(number, call::Type::Teardown, empty()),
            Action::HangUp => self.hang_up(number),
            Action::FailOver if self.frameworks[number].id.is_some() => self.subscribe(number),
            Action::FailOver => {}
            Action::StayAway => {
                let tick = self.case.pace.tick();
                let away = self.rngs.frameworks.between(tick, tick * 60);
                self.frameworks[number].away_until = self.now + away;
                self.hang_up(number);
            }
            Action::Misbehave => self.misbehave(number),
            Action::ShutExecutorDown => self.shut_executor_down(number, &task_id.value),
        }
    }

    fn kill(&mut self, number: usize, task_id: TaskId) {
        let kill = call::Kill {
            task_id,
            ..call::Kill::default()
        };
        let call = scheduler::Call {
            kill: Some(kill),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Kill, call);
    }

    fn shut_executor_down(&mut self, number: usize, task: &str) {
        let Some(known) = self.frameworks[number].tasks.get(task) else {
            return;
        };
        let agent_id = AgentId {
            value: known.agent.clone(),
        };
        let which = self.rngs.frameworks.below(3);
        let shutdown = call::Shutdown {
            executor_id: ExecutorId {
                value: format!("CUSTOM{which}"),
            },
            agent_id,
        };
        let call = scheduler::Call {
            shutdown: Some(shutdown),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Shutdown, call);
    }

    fn update_framework(&mut self, number: usize) {
        let Some(id) = self.frameworks[number].id.clone() else {
            return;
        };
        let mut info = self.frameworks[number].info.clone();
        info.id = Some(FrameworkId { value: id });
        self.inflate_framework(number, &mut info);
        let update = call::UpdateFramework {
            framework_info: info,
            ..call::UpdateFramework::default()
        };
        let call = scheduler::Call {
            update_framework: Some(update),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::UpdateFramework, call);
    }

    pub fn reconcile(&mut self, number: usize, tasks: Vec<TaskId>) {
        let with_agent = self.rngs.frameworks.chance(50);
        let known = &self.frameworks[number].tasks;
        let tasks = tasks
            .into_iter()
            .map(|task_id| {
                let agent = known.get(&task_id.value).filter(|_| with_agent);
                let agent_id = agent.map(|known| AgentId {
                    value: known.agent.clone(),
                });
                call::reconcile::Task { task_id, agent_id }
            })
            .collect();
        let reconcile = Some(call::Reconcile { tasks });
        let call = scheduler::Call {
            reconcile,
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Reconcile, call);
    }

    /// Makes invalid calls: unknown offers, other frameworks' IDs, and duplicates.
    fn misbehave(&mut self, number: usize) {
        let value = "no-such-offer".to_owned();
        match self.rngs.frameworks.below(5) {
            0 => {
                let decline = call::Decline {
                    offer_ids: vec![OfferId { value }],
                    filters: None,
                };
                let call = scheduler::Call {
                    decline: Some(decline),
                    ..scheduler::Call::default()
                };
                self.scheduler_calls(number, call::Type::Decline, call);
            }
            1 => self.steal(number),
            2 => self.acknowledge_again(number),
            3 => self.kill(number, TaskId { value }),
            _ => self.reconcile(number, vec![TaskId { value }]),
        }
    }

    /// Repeats its last acknowledgement.
    fn acknowledge_again(&mut self, number: usize) {
        let Some(acknowledge) = self.frameworks[number].last_acknowledged.clone() else {
            return;
        };
        let call = scheduler::Call {
            acknowledge: Some(acknowledge),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Acknowledge, call);
    }

    /// Accepts an offer that was made to another framework.
    fn steal(&mut self, number: usize) {
        let other = self.rngs.frameworks.index(self.frameworks.len());
        let Some((id, offer)) = self.frameworks[other].offers.first_key_value() else {
            return;
        };
        if other != number {
            let (id, offer) = (id.clone(), offer.clone());
            self.frameworks[number].offers.insert(id, offer);
            self.use_offers(number);
        }
    }

    /// Reconciles all existing tasks and launches no new ones, after the faults have stopped.
    fn wind_up(&mut self, number: usize) {
        if self.frameworks[number].offers.len() > 3 {
            self.decline(number);
        }
        let transparent = self.frameworks[number].transparent.as_ref();
        let open: Vec<TaskId> = self.frameworks[number]
            .tasks
            .iter()
            .filter(|(_, task)| !task.over)
            .filter(|(id, _)| transparent.is_none_or(|it| !it.confirmed.contains(*id)))
            .map(|(id, _)| TaskId { value: id.clone() })
            .collect();
        if !open.is_empty() && self.rngs.frameworks.chance(25) {
            self.reconcile(number, open);
        }
    }

    /// Closes the stream from the scheduler's end.
    pub fn hang_up(&mut self, number: usize) {
        if let Some(stream) = self.frameworks[number].stream {
            self.close_pipe(stream, End::Client);
            self.frameworks[number].stream = None;
            self.frameworks[number].offers.clear();
        }
    }

    /// Crashes the scheduler's process. Its persisted state survives.
    pub fn crash_framework(&mut self, number: usize, back: i64) {
        self.note(|| format!("framework {number} crashes"));
        let node = Node::Scheduler(number);
        for (pipe, end) in self.network.pipes_of(node) {
            self.close_pipe(pipe, end);
        }
        let framework = &mut self.frameworks[number];
        framework.process.die();
        framework.stream = None;
        framework.subscribing = None;
        framework.offers.clear();
        self.restart_later(node, back);
    }

    pub fn start_framework(&mut self, number: usize) {
        let process = &mut self.frameworks[number].process;
        if !process.alive {
            process.alive = true;
            let (framework, life) = (number, process.life);
            self.after(1, Event::SchedulerActs { framework, life });
        }
    }
}
