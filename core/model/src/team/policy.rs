//! What an administrator assigns and allows to a team, beside its roles and users.

use caprock_proto::caprock::registry::{TeamPolicy, TeamSettings};

use crate::{DurationMs, Invalid, Protection, Ranges};

/// The maximum number of entries in each list of a team.
pub(super) const LIST_MAX: usize = 100;

/// The policy of one team. The default value assigns nothing and relaxes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The host names that only its routes may use. `*.example.com` covers all subdomains.
    pub hosts: Vec<String>,
    /// The ports that only its jobs may use, on agents and as TCP routes.
    pub ports: Ranges,
    /// The time limit of its batch jobs that name none.
    pub default_time_limit: Option<DurationMs>,
    /// The longest time limit of its batch jobs.
    pub max_time_limit: Option<DurationMs>,
    /// The protections that do not apply to its tasks, or the word `all` or `none`. It is empty
    /// unless an administrator has decided.
    pub relaxed: Vec<String>,
    /// Whether its jobs may submit jobs with their task tokens.
    pub jobs_submit_jobs: bool,
}

impl Policy {
    /// Returns the stored form, or `None` if nothing is set.
    pub(super) fn to_record(&self) -> Option<TeamPolicy> {
        (*self != Self::default()).then(|| TeamPolicy {
            hosts: self.hosts.clone(),
            ports: self.port_texts(),
            default_time_limit_ms: self.default_time_limit.map_or(0, |it| it.0),
            max_time_limit_ms: self.max_time_limit.map_or(0, |it| it.0),
            relaxed: self.relaxed.clone(),
            jobs_submit_jobs: self.jobs_submit_jobs,
        })
    }

    /// Reads a record that [`Self::to_record`] has written.
    pub(super) fn from_record(record: &TeamPolicy) -> Self {
        let limit = |ms: i64| (ms != 0).then_some(DurationMs(ms));
        Self {
            hosts: record.hosts.clone(),
            ports: Ranges::new(record.ports.iter().filter_map(|it| parse_ports(it))),
            default_time_limit: limit(record.default_time_limit_ms),
            max_time_limit: limit(record.max_time_limit_ms),
            relaxed: record.relaxed.clone(),
            jobs_submit_jobs: record.jobs_submit_jobs,
        }
    }

    /// Returns the ports as an administrator writes them, such as `443` and `8000-8009`.
    pub fn port_texts(&self) -> Vec<String> {
        let text = |(first, last): (u64, u64)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        self.ports.iter().map(text).collect()
    }

    /// Returns the policy after a change. A setting that the change neither gives nor clears stays.
    pub(super) fn changed(&self, settings: &TeamSettings) -> Result<Self, Invalid> {
        let given = settings.policy.clone().unwrap_or_default();
        check(&given)?;
        let given = Self::from_record(&given);
        let hosts: Vec<String> = given.hosts.iter().map(|it| normal_host(it)).collect();
        let change = Replacement(settings);
        let policy = Self {
            hosts: change.of("hosts", &self.hosts, without_repeats(&hosts)),
            ports: change.of("ports", &self.ports, given.ports),
            default_time_limit: change.of(
                "default_time_limit",
                &self.default_time_limit,
                given.default_time_limit,
            ),
            max_time_limit: change.of("max_time_limit", &self.max_time_limit, given.max_time_limit),
            relaxed: change.of("relaxed", &self.relaxed, without_repeats(&given.relaxed)),
            jobs_submit_jobs: change.of(
                "jobs_submit_jobs",
                &self.jobs_submit_jobs,
                given.jobs_submit_jobs,
            ),
        };
        match (policy.default_time_limit, policy.max_time_limit) {
            (Some(usual), Some(max)) if usual > max => Err(Invalid(format!(
                "the default time limit of {usual} exceeds the maximum of {max}: change one of them"
            ))),
            _ => Ok(policy),
        }
    }
}

/// Decides the new value of each setting.
pub(super) struct Replacement<'a>(pub &'a TeamSettings);

impl Replacement<'_> {
    pub fn of<T: Clone + Default + PartialEq>(&self, name: &str, current: &T, given: T) -> T {
        let is_kept = given == T::default() && !self.0.cleared.iter().any(|it| it == name);
        if is_kept { current.clone() } else { given }
    }
}

pub(super) fn without_repeats(texts: &[String]) -> Vec<String> {
    let is_first = |(at, text): &(usize, &String)| !texts[..*at].contains(text);
    let firsts = texts.iter().enumerate().filter(is_first);
    firsts.map(|(_, text)| text.clone()).collect()
}

fn check(given: &TeamPolicy) -> Result<(), Invalid> {
    let lists = [&given.hosts, &given.ports, &given.relaxed];
    if lists.iter().any(|list| list.len() > LIST_MAX) {
        return Err(Invalid(format!(
            "a team can have up to {LIST_MAX} host names and {LIST_MAX} ranges of ports: use a \
             wildcard such as *.example.com, or a range such as 8000-8099"
        )));
    }
    let invalid = |what: &str, text: &str, remedy: &str| {
        let shown: String = text.chars().take(100).collect();
        let shown = shown.escape_debug();
        Err(Invalid(format!("invalid {what} '{shown}': use {remedy}")))
    };
    if let Some(host) = given.hosts.iter().find(|it| !is_host(&normal_host(it))) {
        let remedy = "an ASCII name such as shop.example.com or *.example.com, without a scheme, \
                      a port or a path";
        return invalid("host name", host, remedy);
    }
    if let Some(ports) = given.ports.iter().find(|it| parse_ports(it).is_none()) {
        let remedy = "a number from 1 to 65535, or a range such as 8000-8009";
        return invalid("port", ports, remedy);
    }
    if !matches!(&given.relaxed[..], [word] if word == "all" || word == "none") {
        for name in &given.relaxed {
            let with_words = |it: Invalid| Invalid(format!("{it}, or only 'all' or 'none'"));
            name.parse::<Protection>().map_err(with_words)?;
        }
    }
    match given.default_time_limit_ms.min(given.max_time_limit_ms) {
        0.. => Ok(()),
        _ => Err("a time limit cannot be negative".into()),
    }
}

/// Returns a host name in the form that routes have.
fn normal_host(text: &str) -> String {
    text.trim().trim_end_matches('.').to_ascii_lowercase()
}

fn is_host(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let is_label = |it: &str| (1..=63).contains(&it.len()) && it.chars().all(is_allowed);
    let name = text.strip_prefix("*.").unwrap_or(text);
    name.len() <= 253 && name.split('.').all(is_label)
}

fn parse_ports(text: &str) -> Option<(u64, u64)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (1..=last)
        .contains(&first)
        .then_some((first.into(), last.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|it| (*it).to_owned()).collect()
    }

    fn giving(policy: TeamPolicy) -> TeamSettings {
        TeamSettings {
            policy: Some(policy),
            ..TeamSettings::default()
        }
    }

    #[test]
    fn setting_stays_until_it_is_given_or_cleared() {
        let first = giving(TeamPolicy {
            hosts: texts(&[" Shop.Example.com.", "shop.example.com"]),
            ports: texts(&["443", "80", "81 - 82"]),
            max_time_limit_ms: 1_000,
            jobs_submit_jobs: true,
            ..TeamPolicy::default()
        });
        let policy = Policy::default().changed(&first).unwrap();
        assert_eq!(policy.hosts, ["shop.example.com"]);
        assert_eq!(policy.port_texts(), ["80-82", "443"]);
        assert_eq!(Policy::from_record(&policy.to_record().unwrap()), policy);
        assert_eq!(policy.changed(&TeamSettings::default()).unwrap(), policy);
        let cleared = TeamSettings {
            cleared: texts(&["hosts", "ports", "max_time_limit", "jobs_submit_jobs"]),
            ..TeamSettings::default()
        };
        assert_eq!(policy.changed(&cleared).unwrap().to_record(), None);
        let longer = giving(TeamPolicy {
            default_time_limit_ms: 1_001,
            ..TeamPolicy::default()
        });
        assert!(policy.changed(&longer).is_err());
    }

    #[test]
    fn mistyped_settings_are_refused() {
        let is_refused = |policy| Policy::default().changed(&giving(policy)).is_err();
        let empty = TeamPolicy::default;
        for host in ["", "*", "a.*.b", "https://a.b", "a.b:80", "a.b/c", "ä.de"] {
            let hosts = texts(&[host]);
            assert!(is_refused(TeamPolicy { hosts, ..empty() }), "{host}");
        }
        for port in ["", "0", "65536", "9-8", "80/tcp", "-1"] {
            let ports = texts(&[port]);
            assert!(is_refused(TeamPolicy { ports, ..empty() }), "{port}");
        }
        assert!(is_refused(TeamPolicy {
            relaxed: texts(&["everything"]),
            ..empty()
        }));
    }
}
