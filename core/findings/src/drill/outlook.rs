//! Which timeouts a lasting fault will trigger, for the plan that the user confirms.

use core::net::IpAddr;
use std::collections::BTreeMap;

/// A timeout that is this much longer than the fault expires too if the machine boots slowly.
const REPAIR_MS: u64 = 30_000;

/// Something that happens when a master's machine has been away for a time.
#[derive(Debug, Clone)]
pub struct Timeout {
    pub after_ms: u64,
    /// The setting and its effect, up to the name of the subject.
    pub effect: &'static str,
    pub subject: String,
}

/// Returns a line for each setting that expires during a fault of this length, earliest first.
pub fn expiring(timeouts: Vec<Timeout>, fault_ms: u64) -> Vec<String> {
    let mut subjects = BTreeMap::<_, Vec<String>>::new();
    for timeout in timeouts {
        if timeout.after_ms <= fault_ms + REPAIR_MS {
            let key = (timeout.after_ms, timeout.effect);
            subjects.entry(key).or_default().push(timeout.subject);
        }
    }
    let lines = subjects.into_iter().map(|((after_ms, effect), subjects)| {
        let slow = if after_ms > fault_ms {
            " (only if the repair is slow)"
        } else {
            ""
        };
        let (after, subjects) = (super::duration(after_ms), subjects.join(", "));
        format!("after {after}, {effect} {subjects}{slow}")
    });
    lines.collect()
}

/// Returns whether two host names or IP addresses seem to be those of one machine. An agent
/// usually knows only the first label of the name that its master has in the quorum.
pub fn is_same_machine(one: &str, other: &str) -> bool {
    let short = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => host.split('.').next().unwrap_or(host).to_lowercase(),
    };
    short(one) == short(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_names_what_expires_during_the_fault_or_soon_after() {
        let timeouts = [
            (600, "batch"),
            (180, "db"),
            (60, "web"),
            (60, "shop"),
            (200, "x"),
        ];
        let timeouts = timeouts.map(|(seconds, subject)| Timeout {
            after_ms: seconds * 1000,
            effect: "lost_after of",
            subject: subject.to_owned(),
        });
        let expected = [
            "after 1m, lost_after of web, shop",
            "after 3m, lost_after of db",
            "after 3m 20s, lost_after of x (only if the repair is slow)",
        ];
        assert_eq!(expiring(timeouts.to_vec(), 180_000), expected);
    }

    #[test]
    fn names_match_by_their_first_label_and_addresses_as_a_whole() {
        assert!(is_same_machine("m1.site.test", "M1") && is_same_machine("[::1]", "::1"));
        assert!(!is_same_machine("m1", "m10") && !is_same_machine("10.0.0.1", "10.0.0.2"));
    }
}
