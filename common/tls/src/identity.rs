//! The name of a process or operator in a cluster: `caprock://CLUSTER/ROLE/ID`.

use std::fmt;
use std::str::FromStr;

const SCHEME: &str = "caprock://";
/// The maximum length of a cluster name and of an ID.
const NAME_BYTES_MAX: usize = 255;
/// A cluster name that matches any cluster, for sites with one cluster and their own PKI.
const ANY: &str = "any";

/// The role of a process or operator in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A member of the quorum.
    Master,
    Agent,
    Gateway,
    /// A person or tool that administers the cluster.
    Operator,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Master, Self::Agent, Self::Gateway, Self::Operator];

    /// Returns the name in identities and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
            Self::Gateway => "gateway",
            Self::Operator => "operator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = BadIdentity;

    fn from_str(text: &str) -> Result<Self, BadIdentity> {
        let role = Self::ALL.into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| BadIdentity::Role(text.to_owned()))
    }
}

/// The identity in a certificate. It is encoded as a URI among the subject alternative names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    cluster: String,
    role: Role,
    id: String,
}

/// An error from parsing an identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadIdentity {
    #[error("invalid identity '{0}': expected caprock://CLUSTER/ROLE/ID")]
    Form(String),
    #[error("invalid role '{0}': expected master, agent, gateway or operator")]
    Role(String),
    #[error("invalid name '{0}': expected 1 to 255 letters, digits or any of -._~@+")]
    Name(String),
}

impl Identity {
    /// Creates an identity in a cluster.
    ///
    /// # Errors
    /// Fails if a name contains characters other than letters, digits and `-._~@+`.
    pub fn new(cluster: &str, role: Role, id: &str) -> Result<Self, BadIdentity> {
        for name in [cluster, id] {
            if !is_name(name) {
                return Err(BadIdentity::Name(name.to_owned()));
            }
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            role,
            id: id.to_owned(),
        })
    }

    /// Creates an identity that is valid in any cluster.
    ///
    /// # Errors
    /// Fails if the ID is not a valid name.
    pub fn of_any_cluster(role: Role, id: &str) -> Result<Self, BadIdentity> {
        Self::new(ANY, role, id)
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn role(&self) -> Role {
        self.role
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns whether this identity is valid in the given cluster.
    pub fn is_of_cluster(&self, cluster: &str) -> bool {
        [self.cluster.as_str(), cluster].contains(&ANY) || self.cluster == cluster
    }

    /// Returns whether the URI has the scheme of an identity, even if it is malformed.
    pub(crate) fn is_claimed_by(uri: &str) -> bool {
        let scheme = uri.get(..SCHEME.len());
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(SCHEME))
    }
}

fn is_name(text: &str) -> bool {
    let sound = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~@+".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(sound)
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.role, self.id)
    }
}

impl FromStr for Identity {
    type Err = BadIdentity;

    fn from_str(text: &str) -> Result<Self, BadIdentity> {
        let form = || BadIdentity::Form(text.to_owned());
        let names = text.strip_prefix(SCHEME).ok_or_else(form)?;
        let names: Vec<&str> = names.split('/').collect();
        let [cluster, role, id] = names[..] else {
            return Err(form());
        };
        Self::new(cluster, role.parse()?, id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn identity_round_trips_through_its_uri(
            cluster in "[a-zA-Z0-9._~@+-]{1,40}",
            role in 0_usize..4,
            id in "[a-zA-Z0-9._~@+-]{1,40}",
        ) {
            let identity = Identity::new(&cluster, Role::ALL[role], &id).unwrap();
            prop_assert_eq!(identity.to_string().parse(), Ok(identity));
        }

        #[test]
        fn identity_has_exactly_one_text_form(
            text in "(caprock://)?[a/%? ]{0,4}/(agent|Agent)/[a/%#]{0,4}",
        ) {
            if let Ok(identity) = text.parse::<Identity>() {
                prop_assert_eq!(identity.to_string(), text);
            }
        }
    }

    #[test]
    fn malformed_identity_is_rejected() {
        let long = format!("caprock://c/agent/{}", "a".repeat(256));
        for bad in [
            "",
            "caprock://c/agent",
            "caprock://c/agent/",
            "caprock://c/agent/a/",
            "caprock:///agent/a",
            "caprock://c/agents/a",
            "caprock://c/AGENT/a",
            "CAPROCK://c/agent/a",
            "caprock://c/agent/a%2fb",
            "caprock://c/agent/a b",
            "https://c/agent/a",
            " caprock://c/agent/a",
            &long,
        ] {
            assert!(bad.parse::<Identity>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn identity_matches_only_its_own_cluster() {
        let a: Identity = "caprock://a/master/1".parse().unwrap();
        assert!(a.is_of_cluster("a") && a.is_of_cluster("any") && !a.is_of_cluster("b"));
        let any = Identity::of_any_cluster(Role::Master, "1").unwrap();
        assert!(any.is_of_cluster("a"));
    }
}
