//! Turns the errors of all masters into the one that a user should see.

use caprock_resolver::without_ip;

use crate::ClientError;

/// Why no master has answered a request.
#[derive(Debug)]
pub struct Failures {
    pub(super) given: Vec<String>,
    /// The last error of each address, with the most recent one at the end.
    pub(super) errors: Vec<(String, ClientError)>,
}

impl Failures {
    pub(super) fn has_response(&self) -> bool {
        self.errors.iter().any(|(_, error)| is_response(error))
    }

    fn is_given(&self, address: &str) -> bool {
        self.given.iter().any(|it| without_ip(address) == *it)
    }

    /// Returns whether every given master rejects the certificate, or is not trusted. Waiting does
    /// not help then.
    pub(super) fn is_denial(&self) -> bool {
        self.given.iter().all(|address| {
            let mut errors = self.errors.iter();
            errors.any(|(of, error)| without_ip(of) == *address && error.access_problem().is_some())
        })
    }

    /// Returns the masters that have no leader. A learned address may be another name of a given
    /// one, so it is listed only if no given one has responded.
    pub(super) fn leaderless(&self) -> Vec<&str> {
        let leaderless = self.errors.iter().filter(|(_, it)| it.is_leaderless());
        let all: Vec<&str> = leaderless.map(|(of, _)| of.as_str()).collect();
        let given = self.given.iter().map(String::as_str);
        let has_responded = |name: &&str| all.iter().any(|it| without_ip(it) == **name);
        let given: Vec<&str> = given.filter(has_responded).collect();
        if given.is_empty() { all } else { given }
    }

    /// Returns the error that explains most. A response says more than a failed connection, and
    /// users know the addresses that they have given.
    pub fn most_specific(mut self) -> ClientError {
        let errors = std::mem::take(&mut self.errors).into_iter();
        let best = errors.max_by_key(|(of, error)| {
            let is_given = self.is_given(of);
            let is_denied = is_given && error.access_problem().is_some();
            let is_leaderless = error.is_leaderless();
            (is_leaderless, is_response(error), is_denied, is_given)
        });
        let untried = || ClientError::Unreachable {
            tried: self.given.join(", "),
            last: "the masters have asked to retry later".to_owned(),
        };
        best.map_or_else(untried, |(_, error)| error)
    }
}

fn is_response(error: &ClientError) -> bool {
    matches!(error, ClientError::Status { .. })
}

impl From<Failures> for ClientError {
    fn from(failures: Failures) -> Self {
        let leaderless = failures.leaderless();
        if !leaderless.is_empty() {
            return Self::without_leader(&failures.given, &leaderless);
        }
        let mut tried = failures.given.clone();
        let learned = failures.errors.iter().map(|(of, _)| of.clone());
        tried.extend(learned.filter(|it| !failures.is_given(it)));
        Self::Unreachable {
            tried: tried.join(", "),
            last: failures.most_specific().to_string(),
        }
    }
}
