//! The clients of the store: users who upload workspaces, and the shells of agents, which download
//! the trees of a task before its command starts and upload its results afterwards.

use caprock_agent_core::{Input, LaunchSpec, SaveOutcome, SaveSpec};
use caprock_job_runner::NotStored;
use caprock_model::ContainerId;
use caprock_model::account::Work;
use caprock_model::job_task::Tally;
use caprock_model::tree::TreeId;
use caprock_store_core::Key;

use super::upload::Refusal;
use super::{OWNERS, contents};
use crate::agent::container::State;
use crate::case::Planned;
use crate::event::Change;
use crate::jobs::Request;
use crate::node::Node;
use crate::world::World;

/// Who uploads, and why.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The user submits the request with this number afterwards.
    Workspace(usize),
    /// The client sends its chunks, and never commits them.
    Abandoned,
    Results {
        agent: usize,
        life: u32,
        spec: Box<SaveSpec>,
    },
}

impl Purpose {
    pub fn client(&self) -> Node {
        match self {
            Self::Results { agent, .. } => Node::Agent(*agent),
            Self::Workspace(_) | Self::Abandoned => Node::Operator,
        }
    }

    pub fn work(&self) -> Work {
        self.task().map_or(Work::New, |_| Work::Accepted)
    }

    /// Returns the IDs of the agent and the task whose results these are.
    pub fn task(&self) -> Option<(String, String)> {
        let Self::Results { spec, .. } = self else {
            return None;
        };
        Some((spec.agent_id.clone(), spec.task_id.clone()))
    }

    pub fn tally(&self) -> Option<Tally> {
        let Self::Results { spec, .. } = self else {
            return None;
        };
        Some(Tally {
            files: contents::file_count(&spec.task_id),
            has_succeeded: spec.has_succeeded,
        })
    }
}

/// The trees that a container waits for.
#[derive(Debug)]
pub(super) struct Download {
    agent: usize,
    container: ContainerId,
    /// The IDs of the agent and the task.
    task: (String, String),
    owner: String,
    /// Whether it has yet to ask for its inputs.
    has_inputs: bool,
    trees: Vec<TreeId>,
}

impl World {
    /// Returns whether the user has to upload a workspace before this request, and starts that.
    pub(crate) fn awaits_upload(&mut self, request: &Planned<Request>) -> bool {
        let Request::Submit(specs) = &request.what else {
            return false;
        };
        let id = specs.iter().find_map(|it| it.workspace_tree());
        let Some(id) = id.filter(|_| !self.store.uploaded.contains(&request.number)) else {
            return false;
        };
        let mut purposes = self.store.uploads.values().map(|it| &it.purpose);
        if !purposes.any(|it| matches!(it, Purpose::Workspace(_))) {
            let all = (0..contents::WORKSPACES).map(contents::workspace);
            let all = all.chain((0..contents::RELEASES).map(contents::release));
            let trees = all.filter(|it| it.id() == id).collect();
            self.begin_upload(Purpose::Workspace(request.number), &specs[0].user, trees);
        }
        true
    }

    pub(crate) fn abandon_upload(&mut self, owner: usize) {
        let trees = vec![contents::draft(self.fresh())];
        self.begin_upload(Purpose::Abandoned, OWNERS[owner % OWNERS.len()], trees);
    }

    pub(crate) fn save_results(&mut self, agent: usize, spec: Box<SaveSpec>) {
        let task = spec.task_id.as_str();
        let trees = [contents::logs(task)].into_iter();
        let trees = trees.chain(contents::files(task)).collect();
        let owner = self.store.owners[task].clone();
        let life = self.agents[agent].process.life;
        if spec.has_succeeded {
            self.oracles.store.note_success(task);
        }
        self.hurry_if_brief(agent, &spec.container);
        self.begin_upload(Purpose::Results { agent, life, spec }, &owner, trees);
    }

    pub(crate) fn stop_saving(&mut self, agent: usize, container: &ContainerId) {
        let task = self.agents[agent].containers.get(container);
        if let Some(task) = task.and_then(|it| it.task.as_deref()) {
            self.oracles.jobs.note_spoiled(task);
        }
        self.drop_uploads(|_, purpose| {
            matches!(purpose, Purpose::Results { spec, .. } if spec.container == *container)
        });
    }

    /// Returns whether the process that uploads has died.
    pub(super) fn has_died(&self, purpose: &Purpose) -> bool {
        let Purpose::Results { agent, life, .. } = purpose else {
            return false;
        };
        !self.agents[*agent].process.lives(*life)
    }

    /// Tells a client how an attempt has ended, and returns whether it makes no further one.
    pub(super) fn is_concluded(&mut self, purpose: &Purpose, end: Result<(), Refusal>) -> bool {
        match (purpose, end) {
            (Purpose::Abandoned, _) => true,
            (Purpose::Workspace(_), Err(Refusal::Unavailable)) => false,
            // After a refusal the user submits anyway, which the runner has to refuse too.
            (Purpose::Workspace(request), _) => {
                self.store.uploaded.insert(*request);
                true
            }
            (Purpose::Results { agent, spec, .. }, end) => self.report_saving(*agent, spec, end),
        }
    }

    fn report_saving(&mut self, agent: usize, spec: &SaveSpec, end: Result<(), Refusal>) -> bool {
        let (container, task) = (spec.container.clone(), spec.task_id.as_str());
        let outcome = match end {
            Ok(()) => SaveOutcome::Stored {
                missing: contents::files(task).map_or_else(|| spec.paths.clone(), |_| Vec::new()),
            },
            Err(Refusal::Final(cause)) => {
                self.oracles.jobs.note_spoiled(task);
                SaveOutcome::Failed(cause)
            }
            Err(refusal) => {
                let delayed = Input::SavingDelayed {
                    container,
                    obstacle: Some(format!("{refusal:?}")),
                };
                self.send_container_input(agent, delayed);
                return false;
            }
        };
        self.send_container_input(agent, Input::Saved { container, outcome });
        true
    }

    /// Returns whether a container has to wait for trees, and starts to download them.
    pub(crate) fn awaits_download(&mut self, agent: usize, spec: &LaunchSpec) -> bool {
        let (Some(transfers), Some(task)) = (&spec.transfers, &spec.task_id) else {
            return false;
        };
        let owner = transfers.owner.clone();
        self.store.owners.insert(task.clone(), owner.clone());
        if !transfers.results.is_empty() && contents::files(task).is_none() {
            self.oracles.jobs.note_spoiled(task);
        }
        self.judge_transfers(task, transfers);
        self.hurry_if_brief(agent, &spec.container);
        self.store.downloads.push(Download {
            agent,
            container: spec.container.clone(),
            task: (spec.agent_id.clone(), task.clone()),
            owner,
            has_inputs: transfers.has_inputs,
            trees: transfers.workspace.into_iter().collect(),
        });
        true
    }

    pub(super) fn advance_downloads(&mut self) {
        for mut download in std::mem::take(&mut self.store.downloads) {
            let (agent, id) = (download.agent, download.container.clone());
            let container = self.agents[agent].containers.get(&id);
            if container.is_none_or(|it| it.state != State::Starting) {
                continue;
            }
            match self.advance_download(&mut download) {
                Ok(true) => self.container_changes(agent, &id, &Change::Starts),
                Ok(false) => self.store.downloads.push(download),
                Err(_) => self.end_container(agent, &id, 256),
            }
        }
    }

    /// Asks for the inputs or reads one tree, and returns whether the command can start.
    fn advance_download(&mut self, download: &mut Download) -> Result<bool, NotStored> {
        let (client, (agent, task)) = (Node::Agent(download.agent), &download.task);
        let leader = self.leader_near(client).filter(|it| self.is_in_office(*it));
        let Some(leader) = leader.filter(|_| self.is_up(client)) else {
            return Ok(false);
        };
        let runner = self.members[leader].runner.as_ref();
        let inputs = runner.map(|it| it.core.jobs.inputs_of(agent, task));
        let inputs = match inputs {
            None | Some(Err(NotStored::Unavailable(_))) => return Ok(false),
            Some(inputs) => inputs,
        };
        if std::mem::take(&mut download.has_inputs) {
            self.judge_inputs(leader, task, &inputs);
            download
                .trees
                .extend(inputs?.trees.into_iter().map(|it| it.1));
            return Ok(false);
        }
        // The trees of a task that has been replaced may be gone.
        inputs?;
        let is_readable = |id: &mut TreeId| {
            let parts = self.store.parts_of(&Key::of_tree(&download.owner, *id));
            (parts.iter()).all(|(key, _)| self.find_chunk(leader, key).is_some())
        };
        download.trees.pop_if(is_readable);
        Ok(download.trees.is_empty())
    }
}
