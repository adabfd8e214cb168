//! Maintains the certificate of an agent or a gateway: obtains it, renews it well before it
//! expires, and follows the CAs and revocations that the masters publish.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use caprock_process::supervise;
use caprock_proto::caprock::identity::{RenewRequest, TrustBundle, TrustRequest};
use caprock_tls::{Material, Mode, Role, Tls, TlsError};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tonic::Status;

use crate::client::{Proof, describe, material};
use crate::{
    AnyToken, Applicant, CertificateDir, IdentityError, JoinToken, LocalCertificate, Masters,
    Request, random,
};

/// Delay before a master is asked again.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum random delay of a renewal, because all processes learn of a new CA at the same time.
const SPREAD: Duration = Duration::from_secs(4);
/// How often the certificate is compared with the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a refusal, and between warnings.
const BACKOFF: Duration = Duration::from_secs(60);
/// Maximum number of remembered master addresses.
const MASTERS_MAX: usize = 64;

/// The `host:port` of every known master, the most recently reported first. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct MasterList(Arc<Mutex<Vec<String>>>);

impl MasterList {
    /// Starts with the addresses of `--masters`.
    pub fn new(addresses: Vec<String>) -> Self {
        Self(Arc::new(Mutex::new(addresses)))
    }

    /// Adds the members that arrive on this channel, and passes them on to the returned one.
    pub fn watch(
        &self,
        mut reported: UnboundedReceiver<Vec<String>>,
    ) -> UnboundedReceiver<Vec<String>> {
        let (sender, receiver) = unbounded_channel();
        let list = self.clone();
        tokio::spawn(supervise::essential("list of masters", async move {
            while let Some(addresses) = reported.recv().await {
                list.add(&addresses);
                if sender.send(addresses).is_err() {
                    return;
                }
            }
        }));
        receiver
    }

    /// Adds the current members.
    pub fn add(&self, addresses: &[String]) {
        let mut known = self.0.lock();
        known.retain(|address| !addresses.contains(address));
        *known = [addresses, known.as_slice()].concat();
        known.truncate(MASTERS_MAX);
    }

    /// Returns the known masters, the current members first.
    pub fn addresses(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

/// The settings of a [`Keeper`].
#[derive(Debug, Clone)]
pub struct Start {
    pub directory: CertificateDir,
    pub token: Option<AnyToken>,
    /// Whether the process may have been in the cluster before, without a certificate.
    pub was_member: bool,
    pub applicant: Applicant,
    pub masters: MasterList,
    /// Whether the certificate comes from an external PKI.
    pub is_certified: bool,
}

impl Start {
    /// Uses the stored certificate until [`Keeper::start`] runs, for a process that serves before
    /// that. Its peers would otherwise take it for a member of another cluster. A process with a
    /// new token or without an ID is about to get another certificate, and does not use this one.
    ///
    /// # Errors
    /// Fails if the stored certificate cannot be read or used.
    pub fn use_stored(&self, tls: &Tls) -> Result<(), IdentityError> {
        let has_new_token = matches!(&self.token, Some(AnyToken::Join(it)) if self.is_unused(it));
        if !self.applies_to(tls) || has_new_token || self.applicant.id.is_none() {
            return Ok(());
        }
        let stored = self.stored()?.filter(|own| SystemTime::now() < own.ends);
        stored.map_or(Ok(()), |own| tls.replace(own.material()).map_err(unusable))
    }

    /// Lets a process that has joined through the wide opening connect again, whichever flags it
    /// has now. One that has ever had a certificate keeps verifying the masters.
    pub fn connect_as_before(&self, tls: &Tls) {
        let is_uncertified = !self.is_certified && !self.directory.identity().exists();
        if tls.mode() == Mode::Allow || (self.was_member && is_uncertified) {
            tls.note_open_join();
        }
    }

    fn applies_to(&self, tls: &Tls) -> bool {
        tls.mode() != Mode::Off && !self.is_certified
    }

    fn is_unused(&self, token: &JoinToken) -> bool {
        self.directory.joined_with() != Some(token.id())
    }

    fn stored(&self) -> Result<Option<LocalCertificate>, IdentityError> {
        // A gateway needs no directory, and may be started in one that it cannot enter.
        match self.directory.path().exists() {
            true => self.directory.load(),
            false => Ok(None),
        }
    }

    /// Returns the stored certificate or a new one, or the reason why there is none.
    async fn certificate(&self, tls: &Tls) -> Result<LocalCertificate, IdentityError> {
        let stored = self.stored()?;
        let mut refusal = None;
        let mut token = match &self.token {
            Some(AnyToken::Join(token)) => Some(token),
            Some(AnyToken::New(_)) | None => None,
        };
        // A token that has not been used yet means that the process should join again, for example
        // after a revocation.
        if let Some(unused) = token.take_if(|it| self.is_unused(it)) {
            match self.join(unused, stored.as_ref()).await {
                Err(IdentityError::Refused(reason)) => refusal = Some(reason),
                joined => return joined,
            }
        }
        let problem = match self.resume(stored.clone(), tls).await {
            Err(IdentityError::Refused(problem)) => problem,
            resumed => {
                if let Some(reason) = refusal {
                    tracing::warn!(
                        reason,
                        "ignoring the join token; using the stored certificate"
                    );
                }
                return resumed;
            }
        };
        // A token that was used before may have uses left.
        if let Some(used) = token {
            match self.join(used, stored.as_ref()).await {
                Err(IdentityError::Refused(reason)) => {
                    tracing::debug!(reason, "the join token is no longer valid");
                }
                joined => return joined,
            }
        }
        let role = self.applicant.role;
        let problem = match self.token {
            Some(AnyToken::New(_)) => "a new-cluster token is only for the initial masters",
            Some(AnyToken::Join(_)) | None => &problem,
        };
        Err(IdentityError::Refused(refusal.unwrap_or_else(|| {
            format!(
                "{problem}: create a token with `caprock token create --role {role}` and start \
                 this {role} with it in --join-token-file"
            )
        })))
    }

    /// Continues with the stored certificate, if the masters will accept it.
    async fn resume(
        &self,
        stored: Option<LocalCertificate>,
        tls: &Tls,
    ) -> Result<LocalCertificate, IdentityError> {
        let refused = |problem: &str| Err(IdentityError::Refused(problem.to_owned()));
        let Some(mut own) = stored else {
            return refused("there is no certificate");
        };
        let names = &self.applicant.names;
        if SystemTime::now() >= own.ends {
            return refused(
                "the certificate has expired, unless the clock of this machine is wrong",
            );
        }
        if SystemTime::now() < own.begins {
            let present = &own;
            let reissue = |addresses: Vec<String>| async move {
                Masters::reissue(&addresses, present, names).await
            };
            match self.until_answered(reissue).await {
                Ok(reissued) => own = reissued,
                // If only the local clock is wrong, the masters still accept the certificate.
                Err(error) => tracing::warn!(%error, "the certificate is not valid yet"),
            }
            self.directory.store(&own)?;
        }
        if self.applicant.role == Role::Agent && self.applicant.id.is_none() {
            // An agent without checkpoints has no ID. It requests a certificate as a new agent, so
            // that it is not mistaken for an agent that is already registered.
            tls.replace(own.material()).map_err(unusable)?;
            let wanted = &RenewRequest {
                names: names.clone(),
                as_new_agent: true,
                ..RenewRequest::default()
            };
            let renew = |addresses| {
                let masters = Masters {
                    addresses,
                    tls: tls.clone(),
                };
                async move { masters.renew(wanted).await }
            };
            let renewed = self.until_answered(renew).await;
            tls.replace(Material::default()).map_err(unusable)?;
            own = renewed?;
            self.directory.store(&own)?;
        }
        Ok(own)
    }

    async fn join(
        &self,
        token: &JoinToken,
        stored: Option<&LocalCertificate>,
    ) -> Result<LocalCertificate, IdentityError> {
        let request = &match stored {
            Some(own) => Request::again(&own.certificate.key)?,
            None => Request::new()?,
        };
        let mut applicant = self.applicant.clone();
        if applicant.role != Role::Agent && applicant.id.is_none() {
            applicant.id = stored.map(|own| own.identity.id().to_owned());
        }
        let applicant = &applicant;
        let join = |addresses: Vec<String>| async move {
            Masters::join(&addresses, applicant, Proof::Token(token), request).await
        };
        let own = self.until_answered(join).await?;
        self.directory.store(&own)?;
        self.directory.note_token(&token.id())?;
        tracing::info!(identity = describe(&own.identity), "joined the cluster");
        Ok(own)
    }

    /// Asks for a certificate without a token. Every attempt uses the same key, because the masters
    /// issue no second certificate for another one.
    async fn enroll(&self, kept: &mut Option<Request>) -> Result<LocalCertificate, IdentityError> {
        let request = match kept.take() {
            Some(request) => request,
            None => Request::new()?,
        };
        // A certificate that cannot be stored must not be issued, again at each attempt.
        if !self.directory.identity().exists() {
            self.directory.store_authorities(&[])?;
        }
        let (request, addresses) = (kept.insert(request), self.masters.addresses());
        let own = Masters::join(&addresses, &self.applicant, Proof::Opening, request).await?;
        self.directory.store(&own)?;
        let identity = describe(&own.identity);
        tracing::info!(identity, "got a certificate through the wide opening");
        Ok(own)
    }

    /// Repeats a request, with the addresses known at that moment, until a master answers.
    async fn until_answered<F>(
        &self,
        ask: impl Fn(Vec<String>) -> F,
    ) -> Result<LocalCertificate, IdentityError>
    where
        F: Future<Output = Result<LocalCertificate, IdentityError>>,
    {
        let mut logged: Option<Instant> = None;
        loop {
            match Box::pin(ask(self.masters.addresses())).await {
                Err(IdentityError::Unreachable(cause)) => {
                    if logged.is_none_or(|at| at.elapsed() > CHECK_INTERVAL) {
                        tracing::info!(cause, "waiting for a master to issue a certificate");
                        logged = Some(Instant::now());
                    }
                }
                answered => return answered,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Maintains one certificate.
#[derive(Debug)]
pub struct Keeper {
    masters: MasterList,
    tls: Tls,
    directory: CertificateDir,
    own: LocalCertificate,
    names: Vec<String>,
    trust: TrustBundle,
    /// Whether a renewal is due regardless of the validity period. This is the case if the host
    /// names have changed, or if the masters have not yet seen the first certificate of a new CA in
    /// use; they keep the old CA until they do.
    renewal_requested: bool,
    next_attempt: Instant,
}

impl Keeper {
    /// Loads the stored certificate, or joins with the token and waits until a master answers.
    /// Returns `None` if the process runs without a certificate of the cluster's CA.
    ///
    /// # Errors
    /// Fails if there is no usable certificate and either the token is rejected or TLS is required.
    pub async fn start(start: Start, tls: Tls) -> Result<Option<Self>, IdentityError> {
        if !start.applies_to(&tls) {
            return Ok(None);
        }
        let had_certificate = start.directory.identity().exists();
        let is_optional = tls.mode() != Mode::Require && (had_certificate || start.token.is_none());
        let own = match Box::pin(start.certificate(&tls)).await {
            Err(IdentityError::Refused(reason)) if is_optional => {
                if had_certificate {
                    tracing::warn!(reason, "continuing without a certificate");
                }
                return Ok(None);
            }
            own => own?,
        };
        Self::new(start, tls, own).map(Some)
    }

    /// Gets a certificate without a token, which masters issue only within the wide opening, and
    /// retries until they do. Returns `None` if the process does not use the cluster's CA.
    pub async fn enroll(start: Start, tls: Tls) -> Option<Self> {
        if !start.applies_to(&tls) {
            return None;
        }
        let (mut request, mut logged) = (None, None);
        loop {
            let enrolled = Box::pin(start.enroll(&mut request)).await;
            let error = match enrolled.and_then(|own| Self::new(start.clone(), tls.clone(), own)) {
                Ok(keeper) => return Some(keeper),
                Err(error) => error,
            };
            let kind = std::mem::discriminant(&error);
            if logged.replace(kind) != Some(kind) {
                tracing::warn!(%error, "cannot get a certificate without a token; retrying");
            }
            let pause = match error {
                IdentityError::Unreachable(_) => SPREAD,
                _ => CHECK_INTERVAL,
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn new(start: Start, tls: Tls, own: LocalCertificate) -> Result<Self, IdentityError> {
        tls.replace(own.material()).map_err(unusable)?;
        let names = start.applicant.names;
        let is_missing = |name: &String| !own.hosts.contains(&name.to_ascii_lowercase());
        Ok(Self {
            renewal_requested: names.iter().any(is_missing),
            masters: start.masters,
            tls,
            directory: start.directory,
            own,
            names,
            trust: TrustBundle::default(),
            next_attempt: Instant::now(),
        })
    }

    /// Returns the identity in the certificate.
    pub fn identity(&self) -> &caprock_tls::Identity {
        &self.own.identity
    }

    /// Runs until the process exits.
    pub async fn run(mut self) {
        loop {
            for address in self.masters.addresses() {
                if let Err(status) = Box::pin(self.follow(&address)).await {
                    tracing::debug!(address, %status, "cannot watch the trusted CAs");
                }
                Box::pin(self.renew_if_due()).await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn client(&self) -> Masters {
        Masters {
            addresses: self.masters.addresses(),
            tls: self.tls.clone(),
        }
    }

    async fn follow(&mut self, address: &str) -> Result<(), Status> {
        let mut client = self.client().connect(address).await?;
        let mut changes = client.trust(TrustRequest {}).await?.into_inner();
        loop {
            let pause = match self.is_due() {
                true => PAUSE,
                false => CHECK_INTERVAL,
            };
            tokio::select! {
                bundle = changes.message() => match bundle? {
                    Some(bundle) => self.take(bundle),
                    None => return Ok(()),
                },
                () = tokio::time::sleep(pause) => {}
            }
            self.renew_if_due().await;
        }
    }

    fn take(&mut self, bundle: TrustBundle) {
        if bundle.authorities.is_empty() || bundle.log_index < self.trust.log_index {
            return;
        }
        let ders = bundle.authorities.iter();
        let authorities: Vec<_> = ders.map(|der| CertificateDer::from(der.to_vec())).collect();
        let is_new = authorities != self.own.authorities;
        self.own.authorities = authorities;
        self.trust = bundle;
        if is_new && let Err(error) = self.directory.store_authorities(&self.own.authorities) {
            tracing::warn!(%error, "cannot store the CA certificates");
        }
        if let Err(error) = self.apply() {
            tracing::warn!(%error, "cannot use the CA certificates that the masters sent");
        }
    }

    fn apply(&self) -> Result<(), IdentityError> {
        let material = material(&self.own, &self.trust.revoked);
        self.tls.replace(material).map_err(unusable)
    }

    fn is_due(&self) -> bool {
        self.renewal_requested
            || self.trust.unrecorded_serial == self.own.serial.as_bytes()
            || self
                .own
                .is_old(SystemTime::now(), self.own.authorities.last())
    }

    async fn renew_if_due(&mut self) {
        if !self.is_due() || Instant::now() < self.next_attempt {
            return;
        }
        let spread = random::<1>().map_or(0, |[byte]| u32::from(byte));
        tokio::time::sleep(SPREAD * spread / 255).await;
        let delay = match self.renew().await {
            // A wrong local clock makes every new certificate look due for renewal.
            Ok(()) if self.own.is_old(SystemTime::now(), None) => BACKOFF,
            Ok(()) => Duration::ZERO,
            Err(error) => {
                self.log_failure(&error);
                match error {
                    IdentityError::Unreachable(_) => SPREAD,
                    _ => BACKOFF,
                }
            }
        };
        self.next_attempt = Instant::now() + delay;
    }

    async fn renew(&mut self) -> Result<(), IdentityError> {
        let masters = self.client();
        let own = if SystemTime::now() < self.own.begins {
            Masters::reissue(&masters.addresses, &self.own, &self.names).await?
        } else {
            let wanted = RenewRequest {
                names: self.names.clone(),
                ..RenewRequest::default()
            };
            masters.renew(&wanted).await?
        };
        self.directory.store(&own)?;
        let signing = own.authorities.last();
        self.renewal_requested = signing.is_some_and(|ca| !self.own.is_signed_by(ca));
        self.own = own;
        self.apply()?;
        tracing::info!(
            identity = describe(&self.own.identity),
            "renewed the certificate"
        );
        Ok(())
    }

    fn log_failure(&self, error: &IdentityError) {
        match self.own.ends.duration_since(SystemTime::now()) {
            Ok(left) => {
                let minutes_left = left.as_secs() / 60;
                tracing::warn!(%error, minutes_left, "cannot renew the certificate");
            }
            Err(_) => tracing::error!(
                %error,
                role = %self.own.identity.role(),
                "the certificate has expired; unless the clock of this machine is wrong, create a \
                 token with `caprock token create` and restart this process with it in \
                 --join-token-file"
            ),
        }
    }
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes it by value"
)]
fn unusable(error: TlsError) -> IdentityError {
    IdentityError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_masters_are_tried_first_and_listed_once() {
        let list = MasterList::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        list.add(&["b:1".to_owned(), "c:1".to_owned()]);
        assert_eq!(list.addresses(), ["b:1", "c:1", "a:1"]);
    }
}
