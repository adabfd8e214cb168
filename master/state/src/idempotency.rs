//! Carries out a request to one of Caprock's own routes at most once.
//!
//! An idempotency key belongs to one principal, method, path and team. The entry that carries out
//! the request also carries a receipt with a digest of its body and with its response. A retry gets
//! that response, at any later leader, and another body under the same key is rejected.
//!
//! Operator and scheduler calls do not pass through here. `caprock-leader` handles their keys,
//! because it builds their entries and knows which of them are in flight.

use std::time::Duration;

use bytes::Bytes;
use caprock_http::problem::{self, ErrorCode};
use caprock_http::tally::{Place, Tally};
use caprock_http::{Reply, accept, reply};
use caprock_master_api::headers::idempotency_key;
use caprock_master_api::route;
use caprock_model::tree::WorkspaceName;
use caprock_proto::caprock::registry::{Entry, Receipt};
use caprock_registry::{KEY_REUSED, Remembered, request_digest};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use serde_json::Value;

use crate::published::Published;

/// What an idempotency key does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Nothing, because the request can be repeated safely.
    Unkeyed,
    /// It only keeps two attempts from running concurrently.
    Exclusive,
    /// A retry with the same body gets the first response. The handler must log the receipt.
    SameBody,
    /// The same, but the environments of scripts, the times of files and commits are not compared.
    SameJobs,
    /// The same, but the body is a secret, whose plain digest must not reach the log.
    SameSecret,
}

/// One attempt of a request, with what its route declares.
pub struct Attempt<'a> {
    pub retry: Retry,
    /// The status of a successful response without a body.
    pub status: StatusCode,
    pub principal: Option<&'a str>,
    pub parts: &'a Parts,
    pub body: &'a Bytes,
}

/// Omits the request, which may hold a password or a secret.
impl std::fmt::Debug for Attempt<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Attempt").finish_non_exhaustive()
    }
}

/// A key for which a request is in progress.
#[derive(Debug)]
pub struct Claim {
    /// The key under which the registry stores the receipt.
    key: String,
    digest: Bytes,
    /// The status of a successful response without a body.
    status: StatusCode,
    /// The value of a secret, whose plain digest would let a reader of the log test guesses.
    secret: Option<Bytes>,
    keys_expired_to: u64,
    _place: Place<String>,
}

impl Claim {
    /// Claims the key of a request that changes something, if it has one.
    ///
    /// # Errors
    /// Returns 400 for an invalid key, and 503 while an earlier attempt is in progress.
    pub fn of(
        open_keys: &Tally<String>,
        published: &Published,
        attempt: &Attempt<'_>,
    ) -> Result<Option<Self>, Box<Reply>> {
        let Attempt {
            retry,
            status,
            principal,
            parts,
            body,
        } = *attempt;
        if retry == Retry::Unkeyed {
            return Ok(None);
        }
        let Some(key) = idempotency_key(&parts.headers)? else {
            return Ok(None);
        };
        let path = route::normalize(parts.uri.path())?;
        let query = caprock_http::query::parse(parts.uri.query().unwrap_or_default());
        // The same path names another object in each team.
        let path = caprock_model::team::qualify(&path, query.get("team").map(String::as_str));
        let scope = [principal.unwrap_or_default(), parts.method.as_str(), &path];
        let scope = request_digest(&scope.map(str::as_bytes));
        let key = format!("/request/{scope:x}/{key}");
        let place = open_keys.take(key.clone(), 1).ok_or_else(|| {
            let text = "An earlier attempt of this request is still in progress: try again";
            reply::retry_later(StatusCode::SERVICE_UNAVAILABLE, text, Duration::ZERO)
        })?;
        let is_secret = retry == Retry::SameSecret;
        let public = (retry == Retry::SameJobs).then(|| essence(body));
        let public = public.as_ref().and_then(Option::as_deref).unwrap_or(body);
        Ok(Some(Self {
            digest: request_digest(&[if is_secret { &[] } else { public }]),
            secret: is_secret.then(|| body.clone()),
            keys_expired_to: published.view().keys_expired_to,
            key,
            status,
            _place: place,
        }))
    }

    /// Returns the secret in the request, which the caller must compare with that of the first
    /// attempt.
    pub fn secret(&self) -> Option<&[u8]> {
        self.secret.as_deref()
    }

    /// Returns whether the first attempt had the same body. This does not apply to secrets.
    pub fn repeats(&self, first: &Remembered) -> bool {
        first.is_for(&self.digest)
    }

    /// Returns the response to a key that has been used: the first response again, or 409.
    pub fn replay(&self, first: &Remembered, is_same: bool, request: &HeaderMap) -> Reply {
        match &first.rejection {
            _ if !is_same => problem::mark(
                ErrorCode::IdempotencyKeyReused,
                reply::text(StatusCode::CONFLICT, KEY_REUSED),
            ),
            Some(text) => reply::text(StatusCode::CONFLICT, &**text),
            None if first.response.is_empty() => reply::empty(self.status),
            None => reply::ok(request, accept::JSON, first.response.to_vec()),
        }
    }

    /// Returns whether an entry with this key has been applied.
    pub fn is_used(&self, published: &Published) -> bool {
        self.first_attempt(published).is_some()
    }

    /// Returns a key that identifies this request including its body, for records that outlive the
    /// receipt.
    pub fn lasting_key(&self) -> String {
        format!("{:x}", request_digest(&[self.key.as_bytes(), &self.digest]))
    }

    pub fn receipt(&self, response: impl Into<Bytes>) -> Receipt {
        Receipt {
            key: self.key.clone(),
            request_digest: self.digest.clone(),
            response: response.into(),
        }
    }

    /// Adds a receipt to the entry that carries out the request.
    pub fn attach(&self, entry: &mut Entry, receipt: Receipt) {
        entry.receipts.push(receipt);
        entry.forget_keys_to.get_or_insert(self.keys_expired_to);
    }

    /// Logs an entry under this key, with a receipt for this response. The registry then applies
    /// only the first of several attempts that reach the log.
    pub fn bind(&self, entry: &mut Entry, response: &str) {
        entry.idempotency_key.clone_from(&self.key);
        self.attach(entry, self.receipt(response.to_owned()));
    }

    /// Returns the outcome that is stored under this key, unless it has expired.
    pub fn first_attempt(&self, published: &Published) -> Option<Remembered> {
        let registry = published.registry();
        let first = registry.remembered(&self.key)?;
        (first.index > self.keys_expired_to).then(|| Remembered::clone(first))
    }
}

/// Returns a submission without what differs between two shells or checkouts that repeat it, if it
/// has any of that. A digest of an environment would also let a reader of the log test guesses.
fn essence(body: &[u8]) -> Option<Vec<u8>> {
    let may_differ = |text: &&str| text.contains("slurm") || text.contains("workspace");
    let mut all: Value =
        serde_json::from_str(str::from_utf8(body).ok().filter(may_differ)?).ok()?;
    let jobs = match &mut all {
        Value::Array(jobs) => jobs.as_mut_slice(),
        job => std::slice::from_mut(job),
    };
    let mut is_reduced = false;
    for job in jobs.iter_mut().filter_map(Value::as_object_mut) {
        let slurm = job.get_mut("slurm").and_then(Value::as_object_mut);
        is_reduced |= slurm.is_some_and(|it| it.remove("environment").is_some());
        let name = job.get("workspace").and_then(Value::as_str);
        let name = name.and_then(|it| it.parse::<WorkspaceName>().ok());
        // Without times, the digest is that which the previous release computes.
        if let Some(name) = name.filter(WorkspaceName::has_times) {
            job.insert("workspace".to_owned(), name.content.to_string().into());
            job.retain(|field, _| field != "commit" && field != "dirty");
            is_reduced = true;
        }
    }
    is_reduced.then(|| all.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submissions_that_differ_only_in_their_environments_are_the_same_request() {
        let body = |command: &str, seed: &str| {
            let slurm = serde_json::json!({"environment": {"SEED": seed}});
            let jobs = serde_json::json!([{"command": command, "slurm": slurm}]);
            essence(jobs.to_string().as_bytes()).unwrap()
        };
        assert_eq!(body("a", "1"), body("a", "2"));
        assert_ne!(body("a", "1"), body("b", "1"));
        assert_eq!(essence(br#"{"name":"slurm"}"#), None);
    }

    #[test]
    fn submissions_that_differ_only_in_times_and_commits_are_the_same_request() {
        let body = |tree: &str, content: &str| {
            let workspace = format!("sha256:{}+{}", tree.repeat(64), content.repeat(64));
            let job = serde_json::json!({"workspace": workspace, "commit": tree});
            essence(job.to_string().as_bytes()).unwrap()
        };
        assert_eq!(body("1", "c"), body("2", "c"));
        assert_ne!(body("1", "c"), body("1", "d"));
    }
}
