//! What the launch of a task needs from its machine, besides resources.

use caprock_jobs::spec::{Spec, Volume};
use caprock_leader::Stock;
use caprock_proto::caprock::session::LaunchProblem;

/// Jobs with equal values here are kept away from the same agents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaunchNeeds {
    image: bool,
    mounts: bool,
    network: Option<String>,
}

impl LaunchNeeds {
    pub fn of(spec: &Spec) -> Self {
        let is_mounted =
            |it: &Volume| it.path.starts_with('/') && it.host_path.as_ref() != Some(&it.path);
        Self {
            image: spec.image.is_some() || spec.sidecars.iter().any(|it| it.image.is_some()),
            mounts: spec.volumes.iter().any(is_mounted)
                || spec.files.keys().any(|path| path.starts_with('/')),
            network: spec.own_network().map(str::to_owned),
        }
    }

    /// Returns the reported problem because of which the launch would fail on an agent.
    pub fn problem_on<'a>(&self, agent: &'a Stock) -> Option<&'a LaunchProblem> {
        agent
            .launch_problems
            .iter()
            .find(|it| match it.only_network.as_deref() {
                // An agent takes `default` for its bridge, unless a network has that name.
                Some("bridge") => matches!(self.network.as_deref(), Some("bridge" | "default")),
                Some(_) => it.only_network == self.network,
                None if it.only_images => self.image,
                None => self.image || self.mounts || self.network.is_some(),
            })
    }
}
