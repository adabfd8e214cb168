//! The checks that do not depend on how a tool observes a cluster.

use std::collections::{BTreeMap, BTreeSet};

/// What the responses to its changes say about an element of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known {
    There,
    Gone,
    /// The last change has no response, so it may or may not have taken effect.
    Open,
}

/// Compares the elements that a cluster has with the changes that it has acknowledged.
pub fn set(known: &BTreeMap<&str, Known>, found: &BTreeSet<&str>) -> Vec<String> {
    let mut violations = Vec::new();
    for (element, state) in known {
        match (state, found.contains(element)) {
            (Known::There, false) => violations.push(format!("{element} is missing")),
            (Known::Gone, true) => {
                violations.push(format!("{element} reappeared after its removal"));
            }
            _ => {}
        }
    }
    let unknown = found.iter().filter(|it| !known.contains_key(*it));
    violations.extend(unknown.map(|it| format!("{it} exists, but was never requested")));
    violations
}

/// Compares the states of members, each given by its name, applied index and digest.
pub fn digests(members: &[(&str, u64, &str)]) -> Vec<String> {
    let mut violations = Vec::new();
    for pair in members.windows(2) {
        let ((a, at, one), (b, other_at, other)) = (pair[0], pair[1]);
        if at != other_at {
            violations.push(format!("{a} is at {at}, {b} at {other_at}"));
        } else if one != other {
            violations.push(format!("{a} and {b} differ at {at}: {one}, {other}"));
        }
    }
    violations
}
