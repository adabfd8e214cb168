//! The names that only a token can prove. No password or certificate stands for one of them, so a
//! provider cannot name a local principal, nor the reverse.

use caprock_model::team;

pub use crate::GROUP;

/// The prefix of a person's name at the OpenID Connect provider.
pub const PERSON: &str = "oidc:";
/// The prefix of a CI pipeline.
pub const PIPELINE: &str = "ci:";
/// The prefix of a job whose task presents its token. The qualified name of the job follows.
pub const JOB: &str = "job:";

/// Returns whether a name has one of these prefixes.
pub fn is_external(name: &str) -> bool {
    let mut prefixes = [PERSON, GROUP, PIPELINE, JOB].into_iter();
    prefixes.any(|prefix| name.starts_with(prefix))
}

pub(crate) fn is_address(name: &str) -> bool {
    name.starts_with(PERSON) && name.contains('@')
}

/// Returns the spelling of a principal that its tokens prove. An e-mail address is in lowercase.
/// Only ASCII letters change, because Unicode also maps other characters to them.
pub fn canonical(name: &str) -> String {
    match is_address(name) {
        true => name.to_ascii_lowercase(),
        false => name.to_owned(),
    }
}

/// Returns whether two names stand for the same principal.
pub fn same(one: &str, other: &str) -> bool {
    one == other || (one.eq_ignore_ascii_case(other) && is_address(one) && is_address(other))
}

/// Returns the team of a job's principal. The default team does not count, because its users are
/// separate owners, and a job must not have the rights of all of them.
pub(crate) fn team_of_job(name: &str) -> Option<&str> {
    team::split(name.strip_prefix(JOB)?).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_people_ignore_case() {
        for (one, other, is_same) in [
            ("oidc:Kim@Example.com", "oidc:kim@example.com", true),
            ("oidc:\u{212a}im@example.com", "oidc:kim@example.com", false),
            ("OIDC:kim@example.com", "oidc:kim@example.com", false),
            ("oidc:00uAb", "oidc:00uab", false),
            ("Kim@example.com", "kim@example.com", false),
        ] {
            assert_eq!(same(one, other), is_same, "{one}");
            assert_eq!(canonical(one) == canonical(other), is_same, "{one}");
        }
    }
}
