//! All members hold the same registry at the end.

use caprock_findings::checks;

use super::Finding;
use crate::history::{Fact, Record, What};

const PROMISE: &str = "all members hold the same registry";

pub fn check(records: &[Record]) -> Finding {
    let mut masters = 0;
    let mut digests: Vec<(&str, u64, &str)> = Vec::new();
    for record in records {
        match &record.what {
            What::Run { settings } => masters = settings["masters"].as_u64().unwrap_or(0),
            What::Final {
                fact: Fact::Digest { index, digest },
            } => digests.push((&record.by, *index, digest)),
            _ => {}
        }
    }
    let mut violations = Vec::new();
    if digests.len() as u64 != masters {
        let reported: Vec<&str> = digests.iter().map(|d| d.0).collect();
        violations.push(format!(
            "{masters} members, but digests only from {reported:?}"
        ));
    }
    violations.extend(checks::digests(&digests));
    Finding::new(PROMISE, digests.len() as u64, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(digests: &[(u64, &str)]) -> usize {
        let mut history = History::default();
        let settings = serde_json::json!({"masters": 2});
        history.add(0, "run", What::Run { settings });
        for (index, digest) in digests {
            let digest = (*digest).to_owned();
            history.fact(
                1,
                "m",
                Fact::Digest {
                    index: *index,
                    digest,
                },
            );
        }
        check(&history.done()).count
    }

    #[test]
    fn differing_lagging_and_missing_members_are_detected() {
        assert_eq!(of(&[(5, "x"), (5, "x")]), 0);
        assert_eq!(of(&[(5, "x"), (5, "y")]), 1);
        assert_eq!(of(&[(5, "x"), (6, "x")]), 1);
        assert_eq!(of(&[(5, "x")]), 1);
    }
}
