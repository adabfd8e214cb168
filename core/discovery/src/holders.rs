//! Decides below which name the tasks of each framework are published.
//!
//! A team's frameworks are below `TEAM.jobs`. In the default team, a name and the names above and
//! below it belong to the principal whose framework had it first. The result depends only on the
//! registry, so all masters agree.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{FrameworkId, team};
use caprock_registry::{Framework, Registry};

use crate::name::{self, Key};
use crate::zone;

/// The label below which a framework is published if another principal has its name.
pub(crate) const BY_PRINCIPAL: &str = "by-principal";

/// Everything that the records of a framework and its tasks take from the framework.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub key: Key,
    pub team: Option<String>,
    pub name: String,
    pub user: String,
    /// The host name of its scheduler.
    pub host: Option<String>,
}

/// Returns the frameworks that have a name.
pub(crate) fn of(registry: &Registry) -> BTreeMap<FrameworkId, Holder> {
    let mut frameworks: Vec<&Framework> = registry.frameworks().map(AsRef::as_ref).collect();
    frameworks.sort_by_cached_key(|it| (it.named_at(), it.id.clone()));
    let mut claims = Claims::default();
    let holders = frameworks.into_iter().filter_map(|framework| {
        let info = &*framework.info;
        let team = team::of_framework(info);
        let own = name::framework_key(&info.name);
        let key = match team {
            _ if framework.is_job_runner => vec![name::JOBS.to_owned()],
            Some(team) => [name::team_key(team), own].concat(),
            None => claims.name_for(own, info.principal.as_deref())?,
        };
        let holder = Holder {
            key,
            team: team.map(str::to_owned),
            name: info.name.clone(),
            user: info.user.clone(),
            host: info.hostname.clone().filter(|it| !it.is_empty()),
        };
        Some((framework.id.clone(), holder))
    });
    holders.collect()
}

type Principal<'a> = Option<&'a str>;

/// The names of the default team's frameworks, as a tree of labels.
#[derive(Default)]
struct Claims<'a> {
    /// The number of each node, by the number of its parent and its label. The root is 0.
    nodes: BTreeMap<(usize, String), usize>,
    /// The principal that has exactly this name.
    holders: BTreeMap<usize, Principal<'a>>,
    /// The principals that have this name or one below it.
    within: BTreeMap<usize, BTreeSet<Principal<'a>>>,
}

impl<'a> Claims<'a> {
    /// Claims a framework's own name, or else `NAME.PRINCIPAL.by-principal`. That fails only if two
    /// principals have the same label.
    fn name_for(&mut self, mut own: Key, principal: Principal<'a>) -> Option<Key> {
        if let Some(top) = own.first_mut().filter(|it| zone::is_reserved(it)) {
            top.push_str("-framework");
        }
        if self.claim(&own, principal) {
            return Some(own);
        }
        let label = name::label(principal.unwrap_or("anonymous"));
        let other = [vec![BY_PRINCIPAL.to_owned(), label], own].concat();
        self.claim(&other, principal).then_some(other)
    }

    fn claim(&mut self, key: &[String], principal: Principal<'a>) -> bool {
        let (mut path, mut node) = (Vec::new(), 0);
        for label in key {
            let unused = self.nodes.len() + 1;
            node = *self.nodes.entry((node, label.clone())).or_insert(unused);
            path.push(node);
        }
        let above = path.iter().filter_map(|node| self.holders.get(node));
        let below = self.within.get(&node).into_iter().flatten();
        if above.chain(below).any(|other| *other != principal) {
            return false;
        }
        self.holders.insert(node, principal);
        for node in path {
            self.within.entry(node).or_default().insert(principal);
        }
        true
    }
}
