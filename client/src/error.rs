//! Errors between a client and the cluster.

pub(crate) mod proxy;
mod texts;

use caprock_model::ErrorCode;

fn describe_unreachable(tried: &str, last: &str) -> String {
    match texts::is_leaderless_cluster(last) {
        true => last.to_owned(),
        false => format!("no master is available (tried {tried}): {last}"),
    }
}

/// An error from a call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address list is empty, or an address is not `host:port`.
    #[error("'{0}' is not a list of masters such as 10.0.0.1:5050,10.0.0.2:5050")]
    BadAddress(String),
    /// No master responded, or none could handle the request.
    #[error("{}", describe_unreachable(.tried, .last))]
    Unreachable { tried: String, last: String },
    /// The connection broke before the response was complete.
    #[error("the connection to {address} broke: {reason}")]
    Broken { address: String, reason: String },
    /// The response has an error status.
    #[error("{address} answered {status}: {text}")]
    Status {
        address: String,
        status: u16,
        /// The code that the server has sent, or else the general code of the status.
        code: ErrorCode,
        text: String,
    },
    /// The response cannot be parsed.
    #[error("{address} sent an invalid response: {reason}")]
    BadAnswer { address: String, reason: String },
    /// The scheduler or executor has no open stream.
    #[error("not subscribed")]
    NotSubscribed,
}

/// The reason why a cluster denies a client access. Retrying does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessProblem {
    /// The client used plaintext, and the server requires TLS.
    TlsRequired,
    /// One side rejected the certificate of the other.
    Certificate,
    /// Credentials are missing or wrong.
    Unauthenticated,
    /// The caller lacks a permission.
    Forbidden,
}

impl ClientError {
    /// Creates the error for a cluster in which only the `leaderless` masters have responded.
    pub(crate) fn without_leader(all: &[String], leaderless: &[&str]) -> Self {
        let others = all.iter().map(String::as_str);
        let others: Vec<&str> = others.filter(|it| !leaderless.contains(it)).collect();
        let others = match others.is_empty() {
            true => String::new(),
            false => format!("; unavailable: {}", others.join(", ")),
        };
        let last = format!(
            "{} (responding: {}{others}). It needs a quorum, which is a majority of \
             masters that reach each other. Running tasks continue; see 'caprock quorum status'",
            texts::LEADERLESS_CLUSTER,
            leaderless.join(", ")
        );
        let tried = all.join(", ");
        Self::Unreachable { tried, last }
    }

    /// Creates the error of one master that knows no leader.
    pub(crate) fn leaderless(address: String) -> Self {
        Self::of_response(address, 503, None, texts::NO_LEADER.to_owned())
    }

    /// Creates the error of a response, with the code from its header.
    pub(crate) fn of_response(
        address: String,
        status: u16,
        code: Option<ErrorCode>,
        text: String,
    ) -> Self {
        Self::Status {
            address,
            status,
            code: code.unwrap_or_else(|| texts::code_of(status, &text)),
            text,
        }
    }

    /// Returns the code of an error response.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether a master has responded that there is no leader.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.code() == Some(ErrorCode::NoLeader)
    }

    /// Returns the authentication, authorization or TLS problem behind this error, if any.
    pub fn access_problem(&self) -> Option<AccessProblem> {
        if let Self::Unreachable { last: cause, .. } | Self::Broken { reason: cause, .. } = self {
            return texts::is_about_certificate(cause).then_some(AccessProblem::Certificate);
        }
        match self.code()? {
            ErrorCode::Unauthenticated => Some(AccessProblem::Unauthenticated),
            ErrorCode::TlsRequired => Some(AccessProblem::TlsRequired),
            ErrorCode::Forbidden if !self.is_stream_lost() => Some(AccessProblem::Forbidden),
            _ => None,
        }
    }

    /// Returns whether a retry, possibly at another master, may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            ClientError::Unreachable { .. } | ClientError::Broken { .. } => true,
            ClientError::Status { status, .. } => matches!(status, 429 | 503),
            ClientError::BadAddress(_)
            | ClientError::BadAnswer { .. }
            | ClientError::NotSubscribed => false,
        }
    }

    /// Returns whether a request for an agent has failed because that agent cannot be reached, is
    /// still recovering or was removed, so that any other request for it would fail too.
    pub fn is_agent_unavailable(&self) -> bool {
        crate::agent::is_route_broken(self) || matches!(self, Self::Status { status: 410, .. })
    }

    /// Returns whether the master does not know the stream that a call belongs to. The leader may
    /// have changed, or another scheduler may have taken over the framework. Subscribe again.
    pub fn is_stream_lost(&self) -> bool {
        matches!(self, Self::Status { status, text, .. } if texts::is_stream_lost(*status, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, code: &str, text: &str) -> ClientError {
        ClientError::of_response(
            "m:1".to_owned(),
            status,
            ErrorCode::named(code),
            text.to_owned(),
        )
    }

    #[test]
    fn code_decides_whatever_the_text_is_and_mesos_needs_none() {
        assert!(response(503, "no_leader", "an election is running").is_leaderless());
        assert!(response(503, "", "No leader elected").is_leaderless());
        assert!(!response(503, "of_a_later_release", "busy").is_leaderless());
        let plaintext = response(400, "tls_required", "encrypt it");
        assert_eq!(plaintext.access_problem(), Some(AccessProblem::TlsRequired));
        let missing = response(404, "job_not_found", "no job 7");
        assert_eq!(missing.code(), Some(ErrorCode::JobNotFound));
        assert_eq!(missing.to_string(), "m:1 answered 404: no job 7");
    }

    #[test]
    fn names_that_an_error_quotes_decide_nothing() {
        let invalid = response(
            400,
            "invalid_job",
            "job 'TLS': fetch: 'https://' has no host",
        );
        assert_eq!(invalid.access_problem(), None);
        assert!(!response(403, "", "Not authorized to use 'not subscribed'").is_stream_lost());
        assert!(response(403, "", "Framework is not subscribed").is_stream_lost());
        let is_denied = |last: &str| {
            let (tried, last) = (String::new(), last.to_owned());
            ClientError::Unreachable { tried, last }
                .access_problem()
                .is_some()
        };
        assert!(!is_denied(
            "the connection to certificate:5050 broke: refused"
        ));
        assert!(is_denied(
            "the connection to m:1 broke: its certificate has expired"
        ));
    }
}
