//! The check that lists the ways into the cluster that need no credentials.

use caprock_proto::caprock::admin::WideOpening;

use crate::Status::Ok;
use crate::{Check, Problem};

/// A cluster of Mesos agents can have an opening for each of them.
const NAMED_MAX: usize = 5;

/// Lists the networks of the wide opening, and the narrow openings. They are remarks, because an
/// operator has chosen them. A closed cluster has no such check.
pub(crate) fn check(wide: Option<&WideOpening>, narrow: &[String]) -> Option<Check> {
    let wide = wide.map(|it| it.networks.as_slice()).unwrap_or_default();
    let mut check = Check::new("openings", Ok, "");
    for (kind, text, openings) in [
        ("wide_opening", "open without credentials to", wide),
        ("narrow_openings", "admits", narrow),
    ] {
        if openings.is_empty() {
            continue;
        }
        let (named, rest) = openings.split_at(openings.len().min(NAMED_MAX));
        let message = match rest.len() {
            0 => format!("{text} {}", named.join(", ")),
            more => format!("{text} {} and {more} more", named.join(", ")),
        };
        check.report(Problem::new(kind, Ok, message).times(openings.len()));
    }
    (!check.problems.is_empty()).then_some(check)
}
