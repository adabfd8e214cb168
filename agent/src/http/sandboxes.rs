//! Looks up what the agent knows about the sandboxes that a request names, without a copy of its
//! whole state.

use std::sync::Arc;

use caprock_agent_core::view::ExecutorView;
use caprock_model::ContainerId;

use super::sandbox_file::SandboxFile;
use super::{Context, Refusal, recovering};

/// A file in a sandbox, with the runs of its executor that the agent remembers.
#[derive(Debug)]
pub struct Named {
    pub file: SandboxFile,
    pub runs: Runs,
}

/// The runs of one executor.
#[derive(Debug)]
pub struct Runs(Vec<ExecutorView>);

impl Runs {
    /// Returns the run in this container.
    pub fn of(&self, container: &ContainerId) -> Option<&ExecutorView> {
        self.0.iter().find(|run| run.container == *container)
    }
}

/// Returns an entry for each path, which is `None` if the path is not in a sandbox.
pub async fn look_up(context: &Context, paths: Vec<String>) -> Result<Vec<Option<Named>>, Refusal> {
    if !context.is_recovered() {
        return Err(recovering().into());
    }
    let config = Arc::clone(&context.config);
    let found = context.inbox.read(move |agent| {
        let agent_id = agent.agent_id();
        let agent_id = agent_id.as_ref().map(|id| id.as_str());
        let named = |path: &String| {
            let file = SandboxFile::parse(&config.work_dir, agent_id, path)?;
            let (framework, executor) = file.executor()?;
            let runs = Runs(agent.runs_of(&framework, &executor));
            Some(Named { file, runs })
        };
        paths.iter().map(named).collect()
    });
    Ok(found.await.ok_or_else(recovering)?)
}
