//! Simulated containers: processes that start after a delay, run for a while, and exit by
//! themselves or on a signal.

use caprock_agent_core::{Input, LaunchSpec, Signal};
use caprock_model::ContainerId;
use caprock_model::exit::Consumption;

use super::executor::Executor;
use crate::event::{Change, Event};
use crate::jobs::{Program, short_tasks};
use crate::world::World;

/// A process tree.
#[derive(Debug)]
pub struct Container {
    pub framework: String,
    /// The task that it runs, unless it is a custom executor's.
    pub task: Option<String>,
    pub command: String,
    pub pid: u32,
    pub state: State,
    /// When its command started.
    pub started_at: Option<i64>,
    pub executor: Option<Executor>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Starting,
    Running,
    /// The process has exited with this raw wait status.
    Ended(i32),
    Unknown,
}

impl Container {
    /// Returns how its command behaves, if it belongs to a job.
    pub fn program(&self) -> Option<Program> {
        let index = || self.task.as_ref()?.rsplit('.').nth(1)?.parse::<u32>().ok();
        Some(match Program::of(&self.command)? {
            Program::Leads => match index()? {
                0 => Program::Succeeds,
                index if index % 2 == 0 => Program::Fails,
                _ => Program::Serves,
            },
            program => program,
        })
    }

    pub fn is_brief(&self) -> bool {
        self.program() == Some(Program::Brief)
    }

    pub fn is_alive(&self) -> bool {
        matches!(self.state, State::Starting | State::Running)
    }
}

impl World {
    /// Starts a process, which from now on runs regardless of what happens to the agent.
    pub fn launch_container(&mut self, agent: usize, spec: &LaunchSpec) {
        if !self.quiet && self.rngs.agents.chance(2) {
            let input = Input::ContainerFailed {
                container: spec.container.clone(),
                message: "no such file".to_owned(),
            };
            return self.send_container_input(agent, input);
        }
        self.observe_start(agent, spec);
        let custom = spec.task_id.is_none();
        let executor = custom.then(|| Executor::new(spec));
        let container = Container {
            framework: spec.framework_id.clone(),
            task: spec.task_id.clone(),
            command: spec.command.value().to_owned(),
            pid: 1000 + self.fresh() as u32,
            state: State::Starting,
            started_at: None,
            executor,
        };
        let (id, is_brief) = (spec.container.clone(), container.is_brief());
        self.agents[agent].containers.insert(id.clone(), container);
        if self.awaits_download(agent, spec) {
            return;
        }
        let delay = self.rngs.agents.between(1, if is_brief { 3 } else { 30 });
        self.change_container(agent, &id, delay, Change::Starts);
    }

    fn change_container(&mut self, agent: usize, id: &ContainerId, delay: i64, change: Change) {
        let container = id.clone();
        self.after(
            delay,
            Event::Container {
                agent,
                container,
                change,
            },
        );
    }

    pub fn container_changes(&mut self, agent: usize, id: &ContainerId, change: &Change) {
        let Some(container) = self.agents[agent].containers.get_mut(id) else {
            return;
        };
        match (container.state, change) {
            (State::Starting, Change::Starts) => {
                container.state = State::Running;
                container.started_at = Some(self.now);
                let (pid, task) = (container.pid, container.task.clone());
                let program = container.program();
                let brief_run = (container.is_brief())
                    .then(|| short_tasks::draw_run(&container.command, &mut self.rngs.agents));
                let started = Input::ContainerStarted {
                    container: id.clone(),
                    pid,
                    networks: Vec::new(),
                };
                self.send_container_input(agent, started);
                match task {
                    Some(_) if matches!(program, Some(Program::Serves | Program::Hangs)) => {}
                    Some(_) => {
                        let (life, fails) = brief_run.unwrap_or_else(|| self.draw_run(program));
                        let status = if fails { 256 } else { 0 };
                        self.change_container(agent, id, life, Change::Ends(status));
                    }
                    None => self.executor_acts(agent, id),
                }
            }
            (State::Starting | State::Running, Change::Ends(status)) => {
                self.end_container(agent, id, *status);
            }
            _ => {}
        }
    }

    /// Draws the duration of an ordinary task, and whether it fails.
    fn draw_run(&mut self, program: Option<Program>) -> (i64, bool) {
        let tick = self.case.pace.tick();
        let life = self.rngs.agents.between(tick / 10, tick * 30);
        let fails = match program {
            Some(program) => program == Program::Fails,
            None => self.rngs.agents.chance(20),
        };
        (life, fails)
    }

    /// Makes the process exit now.
    pub fn end_container(&mut self, agent: usize, id: &ContainerId, status: i32) {
        let Some(container) = self.agents[agent].containers.get_mut(id) else {
            return;
        };
        if !container.is_alive() {
            return;
        }
        container.state = State::Ended(status);
        let used = Consumption {
            ran_ms: container.started_at.map(|at| self.now.abs_diff(at)),
            ..Consumption::default()
        };
        if let Some(task) = container.task.clone().filter(|_| status == 0) {
            self.oracles.jobs.note_success(&task);
        }
        self.note(|| format!("agent {agent}: container {id} exits with {status}"));
        let input = Input::ContainerExited {
            container: id.clone(),
            wait_status: Some(status),
            limitation: None,
            used,
            prologue_failed: false,
        };
        self.send_container_input(agent, input);
    }

    /// Notifies the agent's process, if it is still alive by then.
    pub(crate) fn send_container_input(&mut self, agent: usize, input: Input) {
        if !self.agents[agent].process.alive {
            return;
        }
        let life = self.agents[agent].process.life;
        let delay = self.rngs.agents.between(0, 3);
        let at = self.agents[agent].reported_at.max(self.now + delay);
        self.agents[agent].reported_at = at;
        let input = Box::new(input);
        self.at(at, Event::ContainerTold { agent, life, input });
    }

    pub fn signal(&mut self, agent: usize, id: &ContainerId, signal: Signal) {
        let container = self.agents[agent].containers.get(id);
        if let Some(task) = container.and_then(|container| container.task.as_deref()) {
            self.oracles.jobs.note_signal(task);
        }
        let (delay, status) = match signal {
            Signal::Warn => return,
            Signal::Kill => (self.rngs.agents.between(0, 10), 9),
            // Some processes ignore SIGTERM.
            Signal::Terminate if self.rngs.agents.chance(15) => return,
            Signal::Terminate => (self.rngs.agents.between(0, 50), 15),
        };
        match self.agents[agent]
            .containers
            .get(id)
            .map(|found| found.state)
        {
            Some(State::Starting | State::Running) => {
                self.change_container(agent, id, delay, Change::Ends(status));
            }
            // The container's exit has already been reported, or will be.
            Some(_) => {}
            None => {
                let input = Input::ContainerExited {
                    container: id.clone(),
                    wait_status: None,
                    limitation: None,
                    used: Default::default(),
                    prologue_failed: false,
                };
                self.send_container_input(agent, input);
            }
        }
    }
}
