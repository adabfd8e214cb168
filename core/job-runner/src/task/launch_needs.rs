//! What the launch of a task needs from its machine, besides resources.

use caprock_jobs::spec::{Spec, Volume};
use caprock_leader_api::Stock;
use caprock_proto::caprock::session::MissingFeature;
use caprock_proto::caprock::session::missing_feature::Kind;

/// Jobs with equal values here are kept away from the same agents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaunchNeeds {
    image: bool,
    /// Whether the main container is of the type `DOCKER`.
    docker: Option<Docker>,
    mounts: bool,
    network: Option<String>,
    store: bool,
}

const LACKS_STORE: &str = "it runs Mesos or an outdated release, which does not support \
                           'workspace', 'results' and 'inputs': upgrade it";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Docker {
    /// A Docker engine can run it without the agent's runtime.
    Alone,
    WithSidecars,
}

impl LaunchNeeds {
    pub fn of(spec: &Spec) -> Self {
        let is_mounted =
            |it: &Volume| it.path.starts_with('/') && it.host_path.as_ref() != Some(&it.path);
        let docker = if spec.sidecars.is_empty() {
            Docker::Alone
        } else {
            Docker::WithSidecars
        };
        let of_sidecars = spec.sidecars.iter().flat_map(|it| it.files.keys());
        let mut files = spec.files.keys().chain(of_sidecars);
        Self {
            image: spec.image.is_some() || spec.sidecars.iter().any(|it| it.image.is_some()),
            docker: spec.image_user.then_some(docker),
            mounts: spec.volumes.iter().any(is_mounted) || files.any(|path| path.starts_with('/')),
            network: spec.own_network().map(str::to_owned),
            store: spec.uses_store(),
        }
    }

    /// Returns the problem because of which the launch would fail on an agent.
    pub fn problem_on<'a>(&self, agent: &'a Stock) -> Option<&'a str> {
        if self.store && agent.is_legacy {
            return Some(LACKS_STORE);
        }
        agent
            .launch_problems
            .iter()
            .find(|it| match it.only_network.as_deref() {
                Some("bridge") => self.needs_bridge(),
                Some(_) => it.only_network == self.network,
                None if it.only_images => self.image,
                None => self.needs_runtime(),
            })
            .map(|it| it.message.as_str())
    }

    /// Returns a feature that the launch needs, and that an agent is not set up for.
    pub fn missing_on<'a>(&self, agent: &'a Stock) -> Option<&'a MissingFeature> {
        agent.missing_features.iter().find(|it| match it.kind() {
            Kind::Runtime => self.needs_runtime() && self.docker != Some(Docker::Alone),
            Kind::Docker => self.docker.is_some(),
            Kind::Bridge => self.needs_bridge(),
            Kind::Networks => self.network.iter().any(|name| !it.except.contains(name)),
            // GPUs are resources, so no task that needs them is placed there.
            Kind::Gpus | Kind::Unknown => false,
        })
    }

    fn needs_runtime(&self) -> bool {
        self.image || self.mounts || self.network.is_some()
    }

    /// An agent takes `default` for its bridge, unless a network has that name.
    fn needs_bridge(&self) -> bool {
        matches!(self.network.as_deref(), Some("bridge" | "default"))
    }
}
