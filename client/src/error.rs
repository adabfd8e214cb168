//! Errors between a client and the cluster.

/// The text of a master's 503 response while there is no leader, which Mesos defines.
const NO_LEADER_RESPONSE: &str = "No leader elected";
/// The start of `last` in [`ClientError::Unreachable`] if masters respond but have no leader. A
/// variant of its own would break the programs that match on all of them.
const NO_LEADER: &str = "the cluster has no leader";

fn describe_unreachable(tried: &str, last: &str) -> String {
    match last.starts_with(NO_LEADER) {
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
            "{NO_LEADER} (responding: {}{others}). It needs a quorum, which is a majority of \
             masters that reach each other. Running tasks continue; see 'caprock quorum status'",
            leaderless.join(", ")
        );
        let tried = all.join(", ");
        Self::Unreachable { tried, last }
    }

    /// Creates the error of one master that knows no leader.
    pub(crate) fn leaderless(address: String) -> Self {
        Self::Status {
            address,
            status: 503,
            text: NO_LEADER_RESPONSE.to_owned(),
        }
    }

    /// Returns whether a master has responded that there is no leader.
    pub(crate) fn is_leaderless(&self) -> bool {
        matches!(self, Self::Status { status: 503, text, .. } if text.contains(NO_LEADER_RESPONSE))
    }

    /// Returns the authentication, authorization or TLS problem behind this error, if any.
    pub fn access_problem(&self) -> Option<AccessProblem> {
        match self {
            ClientError::Status { status: 401, .. } => Some(AccessProblem::Unauthenticated),
            ClientError::Status { status, text, .. } => match status {
                400 if text.contains("https://") && text.contains("TLS") => {
                    Some(AccessProblem::TlsRequired)
                }
                403 if !self.is_stream_lost() => Some(AccessProblem::Forbidden),
                _ => None,
            },
            // The variants carry the cause of a failed handshake only as text.
            ClientError::Unreachable { last: cause, .. }
            | ClientError::Broken { reason: cause, .. } => {
                let cause = cause.to_ascii_lowercase();
                let is_rejected = cause.contains("certificate") || cause.contains("unknownca");
                is_rejected.then_some(AccessProblem::Certificate)
            }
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

    /// Returns whether the master does not know the stream that a call belongs to. The leader may
    /// have changed, or another scheduler may have taken over the framework. Subscribe again.
    pub fn is_stream_lost(&self) -> bool {
        match self {
            ClientError::Status { status, text, .. } => {
                let (status, text) = (*status, text.as_str());
                status == 403 && text.contains("not subscribed")
                    || status == 400 && text.contains("didn't match the stream ID")
            }
            _ => false,
        }
    }
}
