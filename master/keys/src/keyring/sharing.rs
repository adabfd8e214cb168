//! Moves stored keys between masters. A master only ever fetches a key, and checks that it is the
//! wanted one. The leader can ask it to do so.

use std::time::Duration;

use caprock_pki::UnlockKey;
use caprock_proto::caprock::identity::UnlockKeyRequest;
use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_proto::caprock::secrets::KeyRequest;
use caprock_proto::caprock::secrets::secrets_client::SecretsClient;
use caprock_raft_store::{MemberId, MemberStatus, Purpose};
use caprock_tls::{Role, Tls};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::local::id_of;
use super::{KeyError, Keys, Wanted, key_id};

/// The timeout for fetching a key. A request that asks a member to store a key may take twice as
/// long.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Which voters must have a key before it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holders {
    Majority,
    /// A majority, and every voter that answers. A key that replaces a working one can wait for
    /// that, so a rolling restart with a new `--unlock-key-file` makes no master unusable.
    AllRunning,
}

impl Keys {
    /// Returns a key. If this master lacks it, it is fetched from another one and stored.
    pub(crate) async fn obtain(&self, wanted: &Wanted) -> Result<UnlockKey, KeyError> {
        if let Some(key) = self.keyring.find(wanted) {
            return Ok(key);
        }
        let mut answers = FuturesUnordered::new();
        for member in self.others() {
            answers.push(async move { (member.id, fetch(&self.tls, &member, wanted).await) });
        }
        let mut errors = Vec::new();
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(key) => {
                    self.keyring.add(wanted.purpose(), &key)?;
                    return Ok(key);
                }
                Err(status) => errors.push(describe(id, &status)),
            }
        }
        if errors.is_empty() {
            errors.push("there is no other master".to_owned());
        }
        Err(KeyError::Missing(errors.join("; ")))
    }

    /// Generates and stores a key. The caller holds the lock for writing, and replicates the key.
    pub(crate) fn generate(&self, purpose: Purpose) -> Result<UnlockKey, KeyError> {
        let key = UnlockKey::new()?;
        self.keyring.postpone_discarding();
        self.keyring.add(purpose, &key)?;
        Ok(key)
    }

    /// Asks all members to get a key that this leader has, and returns once these holders have it.
    pub(crate) async fn replicate(
        &self,
        purpose: Purpose,
        key: &UnlockKey,
        holders: Holders,
    ) -> Result<(), KeyError> {
        if holders == Holders::Majority && self.store.majority_has_key(&id_of(key)) {
            return Ok(());
        }
        let mut answers = FuturesUnordered::new();
        for member in self.others() {
            let (id, is_voter) = (member.id, member.voter);
            // The request continues when enough others have answered.
            let held = tokio::spawn(hold(self.tls.clone(), member, request(purpose, key)));
            if is_voter {
                answers.push(async move { (id, held.await) });
            }
        }
        // Together with this leader, half of the other voters are a majority.
        let mut missing = answers.len().div_ceil(2);
        let (mut errors, mut is_refused) = (Vec::new(), false);
        while missing > 0 || holders == Holders::AllRunning {
            let Some((id, answer)) = answers.next().await else {
                break;
            };
            match answer.unwrap_or_else(|error| Err(Status::internal(error.to_string()))) {
                Ok(()) => missing = missing.saturating_sub(1),
                Err(status) => {
                    is_refused |= matches!(status.code(), Code::NotFound | Code::PermissionDenied);
                    errors.push(describe(id, &status));
                }
            }
            if is_refused && holders == Holders::AllRunning {
                return Err(KeyError::Refused(errors.join("; ")));
            }
        }
        match (missing, is_refused) {
            (0, _) => Ok(()),
            (_, true) => Err(KeyError::Refused(errors.join("; "))),
            (_, false) => Err(KeyError::Unconfirmed(errors.join("; "))),
        }
    }

    fn others(&self) -> impl Iterator<Item = MemberStatus> + use<> {
        let (members, me) = (self.store.status().members, self.config.id);
        members.into_iter().filter(move |member| member.id != me)
    }
}

fn request(purpose: Purpose, key: &UnlockKey) -> KeyRequest {
    KeyRequest {
        key_id: key_id(key),
        is_for_ca: purpose == Purpose::Ca,
    }
}

fn describe(member: MemberId, status: &Status) -> String {
    format!("member {member}: {}", status.message())
}

async fn fetch(tls: &Tls, from: &MemberStatus, wanted: &Wanted) -> Result<UnlockKey, Status> {
    let call = |channel: Channel| async move {
        let Wanted::Secrets(id) = wanted else {
            let answer = IdentitiesClient::new(channel)
                .unlock_key(UnlockKeyRequest {})
                .await;
            return answer.map(|it| it.into_inner().keys);
        };
        let request = KeyRequest {
            key_id: id.clone(),
            is_for_ca: false,
        };
        let answer = SecretsClient::new(channel).fetch_key(request).await;
        answer.map(|it| vec![it.into_inner().key])
    };
    let keys = ask(tls, from, FETCH_TIMEOUT, call).await?;
    let mut keys = keys.iter().filter_map(|key| UnlockKey::from_bytes(key));
    let key = keys.find(|key| wanted.is(key));
    key.ok_or_else(|| Status::not_found("it has a different key"))
}

async fn hold(tls: Tls, member: MemberStatus, request: KeyRequest) -> Result<(), Status> {
    let call = |channel| async move { SecretsClient::new(channel).hold_key(request).await };
    let held: Result<Response<_>, _> = ask(&tls, &member, FETCH_TIMEOUT * 2, call).await;
    held.map(drop)
}

/// Makes one call to another member.
pub(crate) async fn ask<T, F: Future<Output = Result<T, Status>>>(
    tls: &Tls,
    member: &MemberStatus,
    timeout: Duration,
    call: impl FnOnce(Channel) -> F,
) -> Result<T, Status> {
    let unreachable = |error: tonic::transport::Error| {
        let source = std::error::Error::source(&error);
        Status::unavailable(source.map_or_else(|| error.to_string(), ToString::to_string))
    };
    let answer = async {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.address));
        let endpoint = endpoint.map_err(unreachable)?;
        let channel = tls.link(Role::Master).channel(endpoint).await;
        call(channel.map_err(unreachable)?).await
    };
    let answer = tokio::time::timeout(timeout, Box::pin(answer)).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}
