//! The job runner's knowledge of agents and quota, beyond the offers that it receives.

use std::borrow::Cow;
use std::collections::BTreeMap;

use caprock_model::lending::Lending;
use caprock_model::{Millis, Name, Quantities, Ranges, Reservation, Resource, Resources, Scalar};
use caprock_proto::mesos::v1::{Attribute, Offer};

use crate::spec::Pool;

/// The pseudo-attribute that holds an agent's host name.
const HOSTNAME: &str = "hostname";

/// Whether an agent accepts and keeps tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostState {
    #[default]
    Active,
    /// The agent keeps its tasks but accepts no new ones.
    Inactive,
    /// The agent's tasks have to move to other agents.
    Draining,
}

/// An agent, as the job runner sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Host {
    /// Resources available to the runner's default role, without persistent volumes. `ports` is the
    /// number of ports.
    pub total: Quantities,
    /// The part of `total` that other frameworks use.
    pub foreign: Quantities,
    /// Ports that no other framework uses.
    pub ports: Ranges,
    /// See [`attributes`].
    pub attributes: BTreeMap<String, String>,
    pub state: HostState,
    /// The kinds of the agent's conditions. It accepts no new tasks while it has one.
    pub conditions: Vec<String>,
    /// The running time at which the leader lost contact with the agent.
    pub silent_since: Option<Millis>,
    /// Its persistent volumes, whether or not they are in use.
    pub volumes: Resources,
    /// Set if the agent has reservations. It holds all resources except volumes, and the part of
    /// them that other frameworks use.
    pub reservations: Option<(Resources, Resources)>,
    /// The sources of its revocable resources, which the other fields do not include.
    pub lending: Lending,
    /// The revocable resources that other frameworks use.
    pub lent_to_others: Quantities,
}

impl Host {
    /// Creates an active agent with these scalar resources and all ports.
    pub fn with_resources(mut total: Quantities) -> Self {
        let ports = Ranges::new([(1, u64::from(u16::MAX))]);
        if total.get("ports").is_zero() {
            total.put("ports".into(), Scalar::from_units(u16::MAX.into()));
        }
        Self {
            total,
            ports,
            ..Self::default()
        }
    }

    /// Describes an agent that is only known from an offer.
    pub(crate) fn from_offer(offer: &Offer, total: Quantities) -> Self {
        Self {
            attributes: attributes(&offer.hostname, &offer.attributes),
            ..Self::with_resources(total)
        }
    }

    /// Sets the resources that a role can use, given all resources and those of other frameworks.
    pub(crate) fn set_share(&mut self, role: &str, (total, foreign): &(Resources, Resources)) {
        let (total, foreign) = (total.available_to(role), foreign.available_to(role));
        self.ports = total.ports().minus(&foreign.ports());
        (self.total, self.foreign) = (total.counts(), foreign.counts());
    }

    /// Returns the agent with the resources that this role can use.
    pub(crate) fn for_role(&self, role: &str) -> Cow<'_, Self> {
        let mut host = Cow::Borrowed(self);
        if let Some(resources) = &self.reservations {
            host.to_mut().set_share(role, resources);
        }
        host
    }

    pub(crate) fn hostname(&self) -> &str {
        self.attributes.get(HOSTNAME).map_or("", String::as_str)
    }

    /// Returns the amounts that a role could use from one pool if no task were running.
    pub(crate) fn pool(&self, role: &str, pool: Pool) -> Quantities {
        match (&self.reservations, pool) {
            (Some((total, _)), _) => pool.select(&total.available_to(role)).counts(),
            (None, Pool::Unreserved) => self.total.clone(),
            (None, Pool::Reserved) => Quantities::new(),
        }
    }

    /// Predicts which of the `unused` resources are reserved. Tasks take reserved ones first, so
    /// the unused ones are unreserved as far as the agent has such resources.
    pub(crate) fn with_reservations_of(&self, role: &str, unused: Resources) -> Resources {
        let Some((total, _)) = &self.reservations else {
            return unused;
        };
        let reserved = &unused - &Pool::Unreserved.select(total);
        let stack = [Reservation::dynamic(role, None)];
        let marked: Resources = reserved
            .iter()
            .map(|it| it.with_reservations(&stack))
            .collect();
        &unused - &reserved + &marked
    }

    /// Returns the amounts that other frameworks leave of the resources that pass a filter, or
    /// `None` if the agent has no reservations.
    pub(crate) fn left_of(&self, filter: impl Fn(&Resource) -> bool) -> Option<Quantities> {
        let (total, foreign) = self.reservations.as_ref()?;
        Some(total.filter(&filter).counts() - &foreign.filter(&filter).counts())
    }

    /// Returns the unreserved amounts that no other framework uses.
    pub(crate) fn unreserved(&self) -> Quantities {
        self.left_of(Resource::is_unreserved)
            .unwrap_or_else(|| self.total.clone() - &self.foreign)
    }

    /// Returns whether other frameworks use any of the agent's resources.
    pub(crate) fn is_shared(&self) -> bool {
        let reserved = self.reservations.as_ref();
        !self.foreign.is_empty()
            || !self.lent_to_others.is_empty()
            || reserved.is_some_and(|(_, foreign)| !foreign.is_empty())
    }

    pub(crate) fn accepts_tasks(&self) -> bool {
        self.state == HostState::Active && self.silent_since.is_none() && self.conditions.is_empty()
    }
}

/// Returns the values that constraints can match: text and numeric attributes, and `hostname`.
pub fn attributes(hostname: &str, attributes: &[Attribute]) -> BTreeMap<String, String> {
    let mut values = BTreeMap::from([(HOSTNAME.to_owned(), hostname.to_owned())]);
    for attribute in attributes {
        let text = attribute.text.as_ref().map(|text| text.value.clone());
        let number = attribute.scalar.map(|scalar| scalar.value.to_string());
        if let Some(value) = text.or(number) {
            values.entry(attribute.name.clone()).or_insert(value);
        }
    }
    values
}

/// The guarantee of a top-level role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Guarantee {
    pub amounts: Quantities,
    /// The unreserved resources that other frameworks use in the role and its subroles.
    pub foreign: Quantities,
}

/// The quota limits of a role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quota {
    pub role: String,
    /// A resource without an entry is unlimited.
    pub limits: BTreeMap<Name, Scalar>,
    /// The part of the quota that other frameworks consume.
    pub foreign: Quantities,
}

impl Quota {
    /// Returns the first limit that `demand` would exceed if it were added to the runner's own
    /// usage.
    pub(crate) fn exceeded(
        &self,
        used: &Quantities,
        demand: &Quantities,
    ) -> Option<(&Name, Scalar)> {
        let mut limits = self.limits.iter().map(|(name, limit)| (name, *limit));
        limits.find(|(name, limit)| {
            let needed = demand.of(name);
            !needed.is_zero() && needed + used.of(name) + self.foreign.of(name) > *limit
        })
    }
}
