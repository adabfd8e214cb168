//! Finds the agents, frameworks and tasks that would be cut off if an opening were closed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use caprock_model::FrameworkId;
use caprock_model::opening::{IpNet, Openings, Origin, Purpose};

use crate::{Agent, Framework, Registry};

/// The ways into a cluster that need no credentials.
#[derive(Clone, Copy, Debug)]
pub struct Ways<'a> {
    pub wide: &'a [IpNet],
    pub narrow: &'a Openings,
    /// The networks of `--plaintext-mesos-agents`.
    pub mesos_agents: &'a [IpNet],
}

impl Ways<'_> {
    /// Returns whether a sender gets in. A request without a purpose needs the wide opening.
    pub fn admits(&self, origin: &Origin, purpose: Option<Purpose>) -> bool {
        let is_in = |networks: &[IpNet]| {
            (origin.address).is_some_and(|address| networks.iter().any(|it| it.contains(&address)))
        };
        is_in(self.wide)
            || (purpose == Some(Purpose::MesosAgents) && is_in(self.mesos_agents))
            || purpose.is_some_and(|it| self.narrow.find(origin, it).is_some())
    }
}

/// How the programs of a cluster reach it at present.
#[derive(Clone, Debug, Default)]
pub struct Dependents {
    /// The origin of each scheduler that this leader has heard from, or `None` if the scheduler
    /// needs no opening.
    pub schedulers: BTreeMap<FrameworkId, Option<Origin>>,
    /// The other recent requests that needed an opening.
    pub requests: Vec<(Origin, Option<Purpose>)>,
}

/// Describes what gets in `before` a change but not `after` it, each with its remedy.
pub fn cut_off(
    registry: &Registry,
    dependents: &Dependents,
    before: Ways<'_>,
    after: Ways<'_>,
) -> Vec<String> {
    // A sender without an address is behind a gateway, and may be in any of the wide networks.
    let narrows_wide = before.wide != after.wide;
    let loses = |origin: &Origin, purpose| {
        let gets_in = before.admits(origin, purpose) || (narrows_wide && origin.address.is_none());
        gets_in && !after.admits(origin, purpose)
    };
    let mut lines = BTreeSet::new();
    for agent in registry.mesos_agents().filter(|it| it.is_reachable()) {
        if let Some(address) = address_of(agent)
            && loses(&address.into(), Some(Purpose::MesosAgents))
        {
            let hostname = &agent.info.hostname;
            lines.insert(format!(
                "the Mesos agent {hostname} needs `caprock cluster open {address} --for \
                 mesos-agents`"
            ));
        }
    }
    let admits_fewer_frameworks = narrows_wide
        || (before.narrow.iter())
            .filter(|it| it.purpose == Purpose::Frameworks)
            .any(|it| !after.narrow.iter().any(|kept| kept == it));
    for framework in registry.frameworks().filter(|it| has_tasks(it)) {
        let remedy = match dependents.schedulers.get(&framework.id) {
            Some(Some(origin)) if loses(origin, Some(Purpose::Frameworks)) => {
                origin.source().map_or_else(
                    || "needs a password, or a local gateway with a certificate".to_owned(),
                    |it| format!("needs `caprock cluster open {it} --for frameworks --as NAME`"),
                )
            }
            None if admits_fewer_frameworks => {
                "has not connected to this leader, and may need the opening".to_owned()
            }
            Some(_) | None => continue,
        };
        let (name, id) = (&framework.info.name, &framework.id);
        lines.insert(format!(
            "the framework {name} ({id}) has tasks, and {remedy}"
        ));
    }
    let busy = registry.agents().filter(|it| !it.used.is_empty());
    let hosts: BTreeMap<IpAddr, &str> = busy
        .filter_map(|it| Some((address_of(it)?, it.info.hostname.as_str())))
        .collect();
    for (origin, purpose) in &dependents.requests {
        if let Some(hostname) = origin.address.and_then(|it| hosts.get(&it))
            && loses(origin, *purpose)
        {
            lines.insert(format!(
                "a program on {hostname}, which runs tasks, has called the masters without \
                 credentials in the last minute"
            ));
        }
    }
    lines.into_iter().collect()
}

fn has_tasks(framework: &Framework) -> bool {
    let has_none = framework.tasks.is_empty() && framework.unreachable_tasks.is_empty();
    !framework.is_job_runner && !has_none
}

/// Returns the IP address of an agent's endpoint, unless it has a host name.
pub fn address_of(agent: &Agent) -> Option<IpAddr> {
    let address = agent.address.parse::<SocketAddr>().ok()?;
    Some(address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::ChangeOpenings;

    use super::*;
    use crate::testing::Cluster;

    fn narrow(source: &str, purpose: Purpose) -> Openings {
        let mut openings = Openings::default();
        let call = ChangeOpenings {
            source: source.to_owned(),
            purposes: vec![purpose.name().to_owned()],
            principal: "spark".to_owned(),
            close: false,
        };
        openings.apply(&call).unwrap();
        openings
    }

    /// Closes a wide opening for 10.0.0.0/8 while framework `f1` has a task.
    fn close_wide(dependents: &Dependents, narrow: &Openings) -> Vec<String> {
        let mut cluster = Cluster::with_running_task();
        let agent = cluster.registry.agent_mut(&"a1".into()).unwrap();
        agent.address = "10.1.0.7:5051".into();
        let after = Ways {
            wide: &[],
            narrow,
            mesos_agents: &[],
        };
        let wide = ["10.0.0.0/8".parse().unwrap()];
        let before = Ways {
            wide: &wide,
            ..after
        };
        cut_off(&cluster.registry, dependents, before, after)
    }

    fn scheduler(origin: Option<Origin>) -> Dependents {
        Dependents {
            schedulers: [("f1".into(), origin)].into(),
            requests: Vec::new(),
        }
    }

    #[test]
    fn framework_with_tasks_needs_another_way_in() {
        let (none, origin) = (Openings::default(), IpAddr::from([10, 2, 0, 5]).into());
        let anonymous = scheduler(Some(origin));
        let lines = close_wide(&anonymous, &narrow("10.2.0.5", Purpose::Read));
        assert!(lines[0].contains("open 10.2.0.5 --for frameworks"));
        let covered = narrow("10.2.0.0/16", Purpose::Frameworks);
        assert_eq!(close_wide(&anonymous, &covered), [""; 0]);
        assert_eq!(close_wide(&scheduler(None), &none), [""; 0]);
        let unseen = close_wide(&Dependents::default(), &covered);
        assert!(unseen[0].contains("has not connected"));
        let behind_gateway = scheduler(Some(Origin::default()));
        assert!(close_wide(&behind_gateway, &covered)[0].contains("a password"));
    }

    #[test]
    fn requests_count_only_from_agents_that_run_tasks() {
        let from = |last, narrow: &Openings| {
            let mut dependents = scheduler(None);
            let origin = IpAddr::from([10, 1, 0, last]).into();
            dependents.requests.push((origin, Some(Purpose::Read)));
            close_wide(&dependents, narrow).len()
        };
        assert_eq!(from(7, &Openings::default()), 1);
        assert_eq!(from(8, &Openings::default()), 0);
        assert_eq!(from(7, &narrow("10.1.0.0/16", Purpose::Read)), 0);
    }
}
