//! The simulated I/O around the runner's real [`Session`]. Each step writes its records, then
//! answers the user, then makes its calls and claims, and the next step waits for their answers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

use caprock_job_runner::session::{self, Intervals, Session};
use caprock_job_runner::{Jobs, Refusal};
use caprock_jobs::JobId;
use caprock_leader::{
    Caller, Effect, Input, JobCall, Leader, LeaderView, Reply, RequestId, SessionId,
};
use caprock_model::{DurationMs, Millis, marks};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{JobRecord, WriteJobs};
use caprock_proto::mesos::v1::scheduler::{self, Call, call};
use caprock_registry::{REVISION, Registry};

use super::Request;
use crate::case::Planned;
use crate::event::Event;
use crate::oracle::property;
use crate::store::Recording;
use crate::world::World;

/// The job runner of one leader.
#[derive(Debug)]
pub struct Runner {
    pub core: Session,
    /// The session that is open, or is being opened.
    session: Option<SessionId>,
    events: VecDeque<Arc<scheduler::Event>>,
    /// Whether the leader has asked for a step since the last one.
    is_woken: bool,
    request: Option<Planned<Request>>,
    /// The requests of the member's store that wait for a step.
    recordings: Vec<Recording>,
    /// Those that wait for the write of their step.
    recorded: Vec<Recording>,
    write: Option<Write>,
    /// The calls that the leader has not answered yet, with the tasks that they claim.
    calls: BTreeMap<RequestId, Vec<String>>,
    /// Whether the last effects were those of a step, which a reconciliation may follow.
    has_stepped: bool,
    wake_at: Option<i64>,
}

impl Runner {
    /// Returns whether a request of the store is unanswered.
    pub fn has_recordings(&self) -> bool {
        !self.recordings.is_empty() || !self.recorded.is_empty()
    }
}

/// The state of the member that hosts a runner.
struct Cluster<'a>(&'a Registry, &'a Leader);

impl session::Cluster for Cluster<'_> {
    fn registry(&self) -> impl Deref<Target = Registry> {
        self.0
    }

    fn view(&self) -> impl Deref<Target = LeaderView> {
        Box::new(self.1.view())
    }

    fn common_revision(&self) -> u32 {
        REVISION
    }

    fn is_restored(&self) -> bool {
        false
    }
}

/// The effects of a step that wait until its records are applied.
#[derive(Debug)]
struct Write {
    log_length: usize,
    answer: Option<(usize, Result<Vec<JobId>, Refusal>)>,
    claims: Vec<JobCall>,
    calls: Vec<Call>,
}

impl World {
    /// Restores the runner from the member's registry.
    pub fn start_runner(&mut self, member: usize) {
        if self.case.job_requests.is_empty() {
            return;
        }
        let state = &mut self.members[member];
        let now = state.process.clock.read(self.now);
        let followed = std::mem::take(&mut state.followed);
        let cluster = Cluster(&state.registry, &state.leader);
        let mut jobs = match super::standby::promote(now, &followed, &cluster) {
            Ok(jobs) => jobs,
            Err(error) => return self.fail(property::JOBS, error),
        };
        jobs.configure("user", None);
        if self.case.has_store() {
            jobs.set_store_retention(self.store.retention);
        }
        let ticks = |count: i64| DurationMs(count * self.case.pace.tick());
        let intervals = Intervals {
            reconcile: ticks(100).min(Intervals::default().reconcile),
            agents: ticks(10),
            subscribe: ticks(5),
        };
        state.runner = Some(Box::new(Runner {
            core: Session::new(now, jobs, intervals),
            session: None,
            events: VecDeque::new(),
            is_woken: false,
            request: None,
            recordings: Vec::new(),
            recorded: Vec::new(),
            write: None,
            calls: BTreeMap::new(),
            has_stepped: false,
            wake_at: None,
        }));
        self.create_team(member, now);
        self.observe_job_versions(member, true);
        self.wake_runner(member, self.now);
    }

    /// Hands a request of the user to a member's runner, if it has one.
    pub fn send_to_runner(&mut self, member: usize, request: Planned<Request>) {
        if let Some(runner) = &mut self.members[member].runner
            && runner
                .write
                .as_ref()
                .is_none_or(|write| write.answer.is_none())
        {
            runner.request = Some(request);
            self.wake_runner(member, self.now);
        }
    }

    /// Hands a request of a member's store to its runner, and returns false if it has none.
    pub fn send_recording(&mut self, member: usize, recording: Recording) -> bool {
        let Some(runner) = &mut self.members[member].runner else {
            return false;
        };
        runner.recordings.push(recording);
        self.wake_runner(member, self.now);
        true
    }

    /// Passes the runner those effects of a leader's step that concern it.
    pub fn runner_receives(&mut self, member: usize, effects: &[Effect]) {
        let state = &mut self.members[member];
        let Some(runner) = &mut state.runner else {
            return;
        };
        let now = state.process.clock.read(self.now);
        let (mut has_news, mut refused) = (false, Vec::new());
        for effect in effects {
            match effect {
                Effect::Reply { request, reply } => {
                    let Some(tasks) = runner.calls.remove(request) else {
                        continue;
                    };
                    match reply {
                        Reply::Accepted | Reply::Ok => {}
                        reply if reply.session().is_some() => {}
                        _ if runner.core.is_subscribed() => {
                            let has_failed = !matches!(reply, Reply::Conflict(_));
                            marks::reach_if(
                                "call_of_the_job_runner_fails",
                                has_failed && tasks.is_empty(),
                            );
                            marks::reach_if(
                                "launch_of_the_job_runner_fails",
                                has_failed && !tasks.is_empty(),
                            );
                            runner.core.answered(now, &tasks, reply);
                            refused.extend(matches!(reply, Reply::Conflict(_)).then_some(tasks));
                        }
                        _ => runner.session = None,
                    }
                }
                Effect::Event { session, event } if runner.session == Some(*session) => {
                    runner.events.push_back(Arc::clone(event));
                }
                Effect::WakeJobRunner if runner.session.is_some() => runner.is_woken = true,
                Effect::Close(session) if runner.session == Some(*session) => {
                    runner.session = None;
                    runner.core.disconnected();
                    runner.events.clear();
                }
                _ => continue,
            }
            has_news = true;
        }
        self.judge_refused_claims(member, &refused.concat());
        if has_news {
            let delay = self.rngs.jobs.between(0, 3);
            self.wake_runner(member, self.now + delay);
        }
    }

    /// Resumes a runner that waits for the log.
    pub fn runner_sees_entry(&mut self, member: usize) {
        let runner = self.members[member].runner.as_ref();
        if runner.is_some_and(|runner| runner.write.is_some()) {
            self.wake_runner(member, self.now);
        }
    }

    fn wake_runner(&mut self, member: usize, at: i64) {
        let state = &mut self.members[member];
        if let Some(runner) = &mut state.runner
            && runner.wake_at.is_none_or(|armed| at < armed)
        {
            runner.wake_at = Some(at);
            let life = state.process.life;
            self.at(at, Event::RunnerActs { member, life });
        }
    }

    /// Takes the runner's next step, unless it waits for the log or for answers.
    pub fn runner_acts(&mut self, member: usize, life: u32) {
        let (is_in_office, space) = (self.is_in_office(member), self.state_space(member));
        let runner = self.members[member].runner.as_ref();
        let request = runner.and_then(|runner| runner.request.as_ref());
        let first_answer = request.and_then(|it| self.first_answer(member, it.number));
        let state = &mut self.members[member];
        let Some(runner) = state.runner.as_mut().filter(|_| state.process.lives(life)) else {
            return;
        };
        if runner.wake_at.take_if(|at| *at <= self.now).is_none() || !runner.calls.is_empty() {
            return;
        }
        if let Some(write) = &runner.write {
            // A deposed leader's write never completes.
            if is_in_office && state.applied >= write.log_length {
                self.complete_write(member);
            }
            return;
        }
        let now = state.process.clock.read(self.now);
        let cluster = Cluster(&state.registry, &state.leader);
        runner.core.jobs.set_state_space(space.0.clone(), space.1);
        runner
            .core
            .jobs
            .set_leader_pauses(state.process.clock.paused(self.now));
        if runner.core.write_if_in_doubt() {
            return self.begin_write(member, now, None);
        }
        if std::mem::take(&mut runner.has_stepped) && runner.core.reconcile_if_due(now, &cluster) {
            return self.begin_write(member, now, None);
        }
        if runner.session.is_some() && !runner.core.is_subscribed() {
            runner.core.subscribed(now, &cluster);
        } else if let Some(subscribe) = runner.core.subscription_due(now, &cluster) {
            return self.subscribe_runner(member, subscribe);
        }
        let request = runner.request.as_ref().filter(|_| first_answer.is_none());
        let new_jobs = request.and_then(|it| it.what.new_jobs(&runner.core.jobs));
        let request = runner.request.take().map(|request| {
            move |jobs: &mut Jobs, now: Millis| {
                let answer = first_answer.map_or_else(|| request.apply(jobs, now), Ok);
                (request.number, answer)
            }
        });
        runner.recorded = std::mem::take(&mut runner.recordings);
        let recorded = &mut runner.recorded;
        let has_work = request.is_some() || !recorded.is_empty();
        let work = has_work.then_some(move |jobs: &mut Jobs, now: Millis| {
            recorded.iter_mut().for_each(|it| it.apply(jobs, now));
            request.map(|request| request(jobs, now))
        });
        let events = std::mem::take(&mut runner.events);
        let answer = (runner.core.step(now, &cluster, work, events).pop()).flatten();
        (runner.has_stepped, runner.is_woken) = (true, false);
        let ended = runner.session.take_if(|_| !runner.core.is_subscribed());
        if let (Some(specs), Some((_, answer))) = (new_jobs, &answer) {
            self.judge_job_admission(&specs, &space, answer);
        }
        let accepted = answer.as_ref();
        let accepted = accepted.and_then(|(number, ids)| Some((*number, ids.as_deref().ok()?)));
        self.observe_releases(member, now, accepted);
        // A deposed runner may refuse a request that its successor has accepted. The user has given
        // up on that attempt by then.
        let answer = answer.filter(|(_, answer)| is_in_office || answer.is_ok());
        self.begin_write(member, now, answer);
        if let Some(session) = ended {
            self.step_member(member, Input::SessionClosed(session));
        }
    }

    fn begin_write(
        &mut self,
        member: usize,
        now: Millis,
        answer: Option<(usize, Result<Vec<JobId>, Refusal>)>,
    ) {
        self.observe_job_versions(member, false);
        self.observe_finished_jobs(member);
        let log_length = self.quorum.log.len() + 1;
        let receipt = match &answer {
            Some((request, Ok(ids))) => {
                self.observe_accepted_request(member, *request, ids);
                self.receipt(member, *request, ids)
            }
            _ => None,
        };
        let Some(runner) = &mut self.members[member].runner else {
            return;
        };
        let effects = runner.core.take_effects();
        let kills = effects.calls.iter().filter_map(|call| call.kill.as_ref());
        let kills: Vec<String> = kills.map(|kill| kill.task_id.value.clone()).collect();
        let acknowledged = effects.acknowledged();
        let invariants = runner.core.jobs.check_invariants();
        runner.write = Some(Write {
            log_length,
            answer,
            claims: effects.claims.clone(),
            calls: effects.calls,
        });
        if let Err(broken) = invariants {
            self.fail(property::JOBS, broken.join("; "));
        }
        self.note_borrowers(&effects.claims);
        self.note_replacements(member, &kills);
        if effects.records.is_empty() {
            return self.finish_step(member);
        }
        self.judge_evictions(member, &effects.changes);
        let records = effects.records.into_iter().map(|record| JobRecord {
            key: record.key,
            value: record.value.into(),
        });
        let records = records.collect();
        let command = Command::WriteJobs(WriteJobs {
            records,
            acknowledged,
        });
        let mut entry = caprock_registry::entry(now, command);
        entry.receipts.extend(receipt);
        self.append(member, entry);
    }

    fn complete_write(&mut self, member: usize) {
        self.judge_needs_of_jobs(member);
        if self.quiet || !self.rngs.jobs.chance(2) {
            return self.finish_step(member);
        }
        self.note(|| format!("member {member}: the outcome of a job write is unknown"));
        let runner = self.members[member].runner.take();
        if let Some(session) = runner.and_then(|runner| runner.session) {
            self.step_member(member, Input::SessionClosed(session));
        }
        self.start_runner(member);
    }

    /// Answers the user and makes the calls of a step whose records are durable.
    fn finish_step(&mut self, member: usize) {
        let state = &mut self.members[member];
        let Some(runner) = &mut state.runner else {
            return;
        };
        let Some(write) = runner.write.take() else {
            return;
        };
        let now = state.process.clock.read(self.now);
        let next = runner
            .core
            .next_step(now, &Cluster(&state.registry, &state.leader));
        let has_input = runner.request.is_some() || !runner.events.is_empty() || runner.is_woken;
        let next = match has_input || !runner.recordings.is_empty() {
            true => self.now,
            false => state.process.clock.when(next).max(self.now + 1),
        };
        let (session, framework) = (runner.session, runner.core.jobs.framework_id());
        let recorded = std::mem::take(&mut runner.recorded);
        self.wake_runner(member, next);
        for recording in recorded {
            self.recording_answered(recording);
        }
        if let Some((number, answer)) = write.answer {
            self.user_answered(number, answer);
        }
        let Some(session) = session else { return };
        let caller = Caller {
            is_job_runner: true,
            stream_id: Some(format!("stream-{}", session.0)),
            term: self.members[member].term_in_office(),
            serial: self.members[member].office.map(|it| it.serial),
            ..Caller::default()
        };
        if !write.claims.is_empty() || !write.calls.is_empty() {
            self.judge_gangs(member, &write.claims);
        }
        for call in write.calls {
            self.observe_job_call(member, &call);
            self.runner_calls(member, |request| Input::Call {
                request,
                caller: caller.clone(),
                call,
            });
        }
        for call in write.claims {
            self.observe_claim(member, &call);
            self.runner_calls(member, |request| Input::Jobs {
                request,
                caller: caller.clone(),
                framework: framework.as_str().into(),
                call,
            });
        }
    }

    fn subscribe_runner(&mut self, member: usize, subscribe: call::Subscribe) {
        let session = SessionId(self.fresh());
        let state = &mut self.members[member];
        let Some(runner) = &mut state.runner else {
            return;
        };
        runner.session = Some(session);
        let id = runner.core.jobs.framework_id();
        let caller = Caller {
            is_job_runner: true,
            term: state.term_in_office(),
            serial: state.office.map(|it| it.serial),
            ..Caller::default()
        };
        self.runner_calls(member, |request| Input::Subscribe {
            request,
            caller,
            session,
            stream_id: format!("stream-{}", session.0),
            framework_id: Some(id),
            subscribe,
        });
    }

    fn runner_calls(&mut self, member: usize, input: impl FnOnce(RequestId) -> Input) {
        let request = RequestId(self.fresh());
        if let Some(runner) = &mut self.members[member].runner {
            let input = input(request);
            let tasks = match &input {
                Input::Jobs { call, .. } => session::task_ids(call),
                _ => Vec::new(),
            };
            runner.calls.insert(request, tasks);
            self.step_member(member, input);
        }
    }
}
