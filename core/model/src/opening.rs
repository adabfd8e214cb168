//! Narrow openings, through which programs without credentials reach a cluster. An opening names a
//! [`Source`], a [`Purpose`], and the principal whose rights its requests get.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use caprock_proto::caprock::registry::{ChangeOpenings, OpeningRecord, OpeningsRecord};
pub use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Invalid;

/// Each request without credentials searches all openings.
const OPENINGS_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 255;
const GATEWAY_PREFIX: &str = "gateway/";

/// What the source of an opening may use.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "OpeningPurpose")]
pub enum Purpose {
    /// The messages of Mesos agents.
    MesosAgents,
    /// The scheduler API, and the messages of libmesos' scheduler driver.
    Frameworks,
    /// The routes and operator calls that read the state.
    Read,
    /// Mesos' routes and operator calls that change the state.
    Write,
}

impl Purpose {
    pub const ALL: [Self; 4] = [Self::MesosAgents, Self::Frameworks, Self::Read, Self::Write];

    /// Returns the name on the command line and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::MesosAgents => "mesos-agents",
            Self::Frameworks => "frameworks",
            Self::Read => "read",
            Self::Write => "write",
        }
    }

    /// Joins the names as `--for` takes them.
    pub fn list(purposes: &[Self]) -> String {
        Vec::from_iter(purposes.iter().map(|it| it.name())).join(",")
    }
}

impl FromStr for Purpose {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let named = Self::ALL.into_iter().find(|it| it.name() == text);
        named.ok_or_else(|| {
            Invalid(format!(
                "invalid purpose '{}': expected mesos-agents, frameworks, read or write",
                text.escape_debug()
            ))
        })
    }
}

/// Where the requests of an opening come from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Network(IpNet),
    /// The local clients of the gateway whose certificate has this ID.
    Gateway(String),
}

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self::Network(address.to_canonical().into())
    }
}

impl FromStr for Source {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if let Some(id) = text.strip_prefix(GATEWAY_PREFIX).filter(|id| is_name(id)) {
            return Ok(Self::Gateway(id.to_owned()));
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(address.into());
        }
        match text.parse::<IpNet>() {
            Ok(network) if network == network.trunc() => Ok(Self::Network(network)),
            // 10.2.0.5/16 may mean the machine or its network, and the second admits far more.
            Ok(network) => Err(Invalid(format!(
                "ambiguous source '{text}': write {} for the machine, or {} for the network",
                network.addr(),
                network.trunc()
            ))),
            Err(_) => Err(Invalid(format!(
                "invalid source '{}': expected an IP address, a network such as 10.1.0.0/16, or \
                 gateway/NAME",
                text.escape_debug()
            ))),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(it) if it.prefix_len() == it.max_prefix_len() => it.addr().fmt(f),
            Self::Network(network) => network.fmt(f),
            Self::Gateway(id) => write!(f, "{GATEWAY_PREFIX}{id}"),
        }
    }
}

fn is_name(text: &str) -> bool {
    let is_odd = |it: char| it.is_control() || it.is_whitespace();
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(is_odd)
}

/// The sender of a request, as openings see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The sender's address, or that of the gateway on the sender's machine.
    pub address: Option<IpAddr>,
    /// The gateway that admitted the sender.
    pub gateway: Option<String>,
}

impl From<IpAddr> for Origin {
    fn from(address: IpAddr) -> Self {
        Self {
            address: Some(address.to_canonical()),
            gateway: None,
        }
    }
}

impl Origin {
    /// Returns the narrowest source that contains this sender.
    pub fn source(&self) -> Option<Source> {
        let gateway = self.gateway.clone().map(Source::Gateway);
        gateway.or(self.address.map(Source::from))
    }
}

/// One purpose of one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening<'a> {
    pub source: &'a Source,
    pub purpose: Purpose,
    /// Only an opening for Mesos agents can lack a principal.
    pub principal: Option<&'a str>,
}

/// The narrow openings of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Openings {
    principals: BTreeMap<(Source, Purpose), Option<String>>,
    /// The gateways that had a certificate before the cluster had openings.
    earlier_gateways: BTreeSet<String>,
    /// The principals that frameworks had at that time.
    earlier_principals: BTreeSet<String>,
}

impl Openings {
    /// Iterates over the openings, ordered by source.
    pub fn iter(&self) -> impl Iterator<Item = Opening<'_>> {
        let all = self.principals.iter();
        all.map(|((source, purpose), principal)| Opening {
            source,
            purpose: *purpose,
            principal: principal.as_deref(),
        })
    }

    /// Returns the openings with the same source and principal together.
    pub fn grouped(&self) -> BTreeMap<(&Source, Option<&str>), Vec<Purpose>> {
        let mut groups = BTreeMap::<_, Vec<Purpose>>::new();
        for it in self.iter() {
            let group = groups.entry((it.source, it.principal)).or_default();
            group.push(it.purpose);
        }
        groups
    }

    /// Returns the opening that admits a sender for a purpose. That of its gateway comes first, and
    /// then that of the smallest network.
    pub fn find(&self, origin: &Origin, purpose: Purpose) -> Option<Opening<'_>> {
        let rank = |source: &Source| match source {
            Source::Gateway(id) => (origin.gateway.as_ref() == Some(id)).then_some(u8::MAX),
            Source::Network(network) => {
                let is_inside = network.contains(&origin.address?.to_canonical());
                is_inside.then_some(network.prefix_len())
            }
        };
        let fitting = self.iter().filter(|it| it.purpose == purpose);
        let ranked = fitting.filter_map(|it| Some((rank(it.source)?, it)));
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, it)| it)
    }

    /// Returns the networks that have an opening, and may therefore use plaintext.
    pub fn networks(&self) -> Vec<IpNet> {
        let mut networks = Vec::from_iter(self.iter().filter_map(|it| match it.source {
            Source::Network(network) => Some(*network),
            Source::Gateway(_) => None,
        }));
        networks.dedup();
        networks
    }

    /// Returns whether an opening gives the rights of this principal.
    pub fn names(&self, principal: &str) -> bool {
        self.iter().any(|it| it.principal == Some(principal))
    }

    /// Lets these gateways keep vouching for the frameworks with these principals.
    pub fn inherit(&mut self, gateways: BTreeSet<String>, principals: BTreeSet<String>) {
        if !principals.is_empty() {
            self.earlier_gateways = gateways;
            self.earlier_principals = principals;
        }
    }

    /// Returns the gateways that are older than the openings.
    pub fn earlier_gateways(&self) -> &BTreeSet<String> {
        &self.earlier_gateways
    }

    /// Returns the principals of the frameworks for which those gateways vouch.
    pub fn earlier_principals(&self) -> &BTreeSet<String> {
        &self.earlier_principals
    }

    /// Opens or closes a source for some purposes, and leaves its other purposes as they are.
    ///
    /// # Errors
    /// Fails without a change if the call is invalid, or closes nothing.
    pub fn apply(&mut self, call: &ChangeOpenings) -> Result<(), Invalid> {
        let source: Source = call.source.parse()?;
        let purposes = call.purposes.iter().map(|it| it.parse());
        let purposes = purposes.collect::<Result<Vec<Purpose>, _>>()?;
        if call.close {
            return self.close(&source, &purposes);
        }
        let principal = Some(call.principal.as_str()).filter(|it| !it.is_empty());
        check(&source, &purposes, principal)?;
        let is_new = |it: &&Purpose| !self.principals.contains_key(&(source.clone(), **it));
        if self.principals.len() + purposes.iter().filter(is_new).count() > OPENINGS_MAX {
            return Err(Invalid(format!(
                "a cluster has at most {OPENINGS_MAX} openings: replace addresses by their network"
            )));
        }
        for purpose in purposes {
            let key = (source.clone(), purpose);
            self.principals.insert(key, principal.map(str::to_owned));
        }
        Ok(())
    }

    /// Closes the named purposes, or all if none is named.
    fn close(&mut self, source: &Source, purposes: &[Purpose]) -> Result<(), Invalid> {
        let is_named = |purpose: Purpose| purposes.is_empty() || purposes.contains(&purpose);
        let before = self.principals.len();
        self.principals
            .retain(|(it, purpose), _| it != source || !is_named(*purpose));
        let was_earlier = match source {
            Source::Gateway(id) if is_named(Purpose::Frameworks) => {
                self.earlier_gateways.remove(id)
            }
            Source::Gateway(_) | Source::Network(_) => false,
        };
        if was_earlier || self.principals.len() < before {
            return Ok(());
        }
        Err(Invalid(format!(
            "{source} has no such opening: see 'caprock cluster openings'"
        )))
    }

    /// Returns the record for a snapshot. A cluster without openings has none.
    pub fn to_record(&self) -> Option<OpeningsRecord> {
        let record = |it: Opening<'_>| OpeningRecord {
            source: it.source.to_string(),
            purpose: it.purpose.name().to_owned(),
            principal: it.principal.unwrap_or_default().to_owned(),
        };
        (*self != Self::default()).then(|| OpeningsRecord {
            openings: self.iter().map(record).collect(),
            earlier_gateways: self.earlier_gateways.iter().cloned().collect(),
            earlier_principals: self.earlier_principals.iter().cloned().collect(),
        })
    }

    /// Reads the record of a snapshot. An invalid opening is left out, which fails the snapshot's
    /// digest.
    pub fn from_record(record: &OpeningsRecord) -> Self {
        let read = |it: &OpeningRecord| -> Option<((Source, Purpose), Option<String>)> {
            let principal = Some(it.principal.clone()).filter(|it| !it.is_empty());
            let key = (it.source.parse().ok()?, it.purpose.parse().ok()?);
            Some((key, principal))
        };
        Self {
            principals: record.openings.iter().filter_map(read).collect(),
            earlier_gateways: record.earlier_gateways.iter().cloned().collect(),
            earlier_principals: record.earlier_principals.iter().cloned().collect(),
        }
    }
}

fn check(source: &Source, purposes: &[Purpose], principal: Option<&str>) -> Result<(), Invalid> {
    let text = if purposes.is_empty() {
        "an opening needs a purpose: add --for"
    } else if matches!(source, Source::Gateway(_)) && purposes.contains(&Purpose::MesosAgents) {
        "gateways do not accept Mesos agents: open the network of the agents"
    } else if principal.is_none() && purposes.iter().any(|it| *it != Purpose::MesosAgents) {
        "an opening for frameworks, read or write needs a principal whose rights it gives: add --as"
    } else if principal.is_some_and(|it| !is_name(it) || it.contains(':')) {
        // A colon marks the names of people, groups, pipelines and tasks, which need tokens.
        "invalid principal: expected at most 255 bytes without spaces and colons"
    } else {
        return Ok(());
    };
    Err(Invalid(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(source: &str, purposes: &str, principal: &str) -> ChangeOpenings {
        ChangeOpenings {
            source: source.to_owned(),
            purposes: purposes.split_terminator(',').map(str::to_owned).collect(),
            principal: principal.to_owned(),
            close: false,
        }
    }

    fn closing(source: &str, purposes: &str) -> ChangeOpenings {
        ChangeOpenings {
            close: true,
            ..call(source, purposes, "")
        }
    }

    fn example() -> Openings {
        let mut openings = Openings::default();
        for (source, purposes, principal) in [
            ("10.2.0.0/16", "mesos-agents", ""),
            ("10.2.0.0/16", "read", "viewer"),
            ("10.2.0.5", "frameworks,read", "marathon"),
            ("gateway/spark", "frameworks", "spark"),
        ] {
            openings.apply(&call(source, purposes, principal)).unwrap();
        }
        openings
    }

    fn at(address: &str) -> Origin {
        address.parse::<IpAddr>().unwrap().into()
    }

    #[test]
    fn narrowest_opening_with_the_purpose_decides() {
        let openings = example();
        let principal = |origin: &Origin, purpose| Some(openings.find(origin, purpose)?.principal);
        let (near, far) = (at("::ffff:10.2.0.5"), at("10.2.0.6"));
        assert_eq!(principal(&near, Purpose::Read), Some(Some("marathon")));
        assert_eq!(principal(&near, Purpose::MesosAgents), Some(None));
        assert_eq!(principal(&near, Purpose::Write), None);
        assert_eq!(principal(&far, Purpose::Read), Some(Some("viewer")));
        assert_eq!(principal(&far, Purpose::Frameworks), None);
        assert_eq!(principal(&at("10.3.0.5"), Purpose::Read), None);
        for (gateway, expected) in [("spark", "spark"), ("other", "marathon")] {
            let origin = Origin {
                gateway: Some(gateway.to_owned()),
                ..near.clone()
            };
            let found = principal(&origin, Purpose::Frameworks);
            assert_eq!(found, Some(Some(expected)));
        }
        assert_eq!(principal(&Origin::default(), Purpose::Frameworks), None);
    }

    #[test]
    fn closing_leaves_other_purposes_and_sources() {
        let mut openings = example();
        openings.apply(&closing("10.2.0.0/16", "read")).unwrap();
        assert!(openings.apply(&closing("10.2.0.0/16", "read")).is_err());
        assert_eq!(openings.iter().count(), 4);
        openings.apply(&closing("10.2.0.5/32", "")).unwrap();
        assert_eq!(openings.networks(), ["10.2.0.0/16".parse().unwrap()]);
    }

    #[test]
    fn invalid_opening_changes_nothing() {
        for (source, purposes, principal, hint) in [
            ("10.2.0.5/16", "read", "a", "10.2.0.0/16 for the network"),
            ("host.example.com", "read", "a", "an IP address"),
            ("gateway/", "read", "a", "gateway/NAME"),
            ("gateway/a", "mesos-agents", "", "network of the agents"),
            ("10.0.0.1", "", "a", "--for"),
            ("10.0.0.1", "read,masters", "a", "invalid purpose"),
            ("10.0.0.1", "mesos-agents,read", "", "--as"),
            ("10.0.0.1", "read", "oidc:ann", "colons"),
        ] {
            let mut openings = example();
            let error = openings.apply(&call(source, purposes, principal));
            assert!(error.unwrap_err().0.contains(hint), "{hint}");
            assert_eq!(openings, example());
        }
    }
}
