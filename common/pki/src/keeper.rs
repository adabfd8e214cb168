//! Keeps the certificate of an agent or a gateway: gets it, renews it long before it ends, and
//! follows whom the masters trust.

use std::time::{Duration, SystemTime};

use caprock_proto::caprock::identity::{RenewRequest, TrustBundle, TrustRequest};
use caprock_tls::{Mode, Role, Tls, TlsError};
use rustls::pki_types::CertificateDer;
use tonic::Status;

use crate::client::{Proof, describe, material};
use crate::{AnyToken, Applicant, Folder, IdentityError, JoinToken, Masters, Own, Request, random};

/// Before a master is asked again.
const PAUSE: Duration = Duration::from_secs(1);
/// Many processes learn of a new authority at once, and shall not all ask the leader at once.
const SPREAD: Duration = Duration::from_secs(4);
/// After a refusal.
const LATER: Duration = Duration::from_secs(60);

/// What a process is started with.
#[derive(Debug)]
pub struct Start {
    pub folder: Folder,
    pub token: Option<AnyToken>,
    pub applicant: Applicant,
    /// `host:port` of the masters.
    pub masters: Vec<String>,
    /// Its certificate comes from another PKI.
    pub is_certified: bool,
}

/// Keeps one certificate.
#[derive(Debug)]
pub struct Keeper {
    masters: Masters,
    folder: Folder,
    own: Own,
    names: Vec<String>,
    trust: TrustBundle,
    /// The masters do not know yet that the first certificate of a new authority has arrived. They
    /// trust the old one until it is shown to them in another renewal.
    unconfirmed: bool,
}

impl Keeper {
    /// Takes the certificate in the folder, or joins with the token and waits until a master
    /// answers. Without both there is none, as for a process whose certificate comes from another
    /// PKI.
    ///
    /// # Errors
    /// The masters refuse, or TLS is required and there is no way to get a certificate.
    pub async fn start(start: Start, tls: Tls) -> Result<Option<Self>, IdentityError> {
        let Start {
            folder,
            token,
            applicant,
            masters,
            is_certified,
        } = start;
        let role = applicant.role;
        if tls.mode() == Mode::Off || is_certified {
            return Ok(None);
        }
        // A gateway needs no folder, and may be started in a directory that it cannot enter.
        let stored = if folder.path().exists() {
            folder.load()?
        } else {
            None
        };
        let token = match token {
            Some(AnyToken::Join(token)) => Some(token),
            Some(AnyToken::New(_)) => {
                return Err(IdentityError::Refused(format!(
                    "this token is for the first masters of a new cluster; make one for this \
                     {role} with `caprock token create --role {role}`"
                )));
            }
            None => None,
        };
        let now = SystemTime::now();
        // One that this process has not joined with means that it shall join again.
        let fresh = token.filter(|token| folder.joined_with().as_deref() != Some(&token.id()));
        // It has lost its checkpoints, and must not pass for the agent that it was.
        let as_new = role == Role::Agent && applicant.id.is_none() && fresh.is_none();
        let own = match (stored, fresh) {
            (stored, Some(token)) => {
                let own = join(&masters, &applicant, &token, stored).await?;
                folder.store(&own)?;
                folder.note_token(&token.id())?;
                tracing::info!("joined as {}", describe(&own.identity));
                own
            }
            (Some(own), None) if own.is_valid(now) => own,
            (stored, None) => {
                let cause = match stored {
                    Some(_) => "its certificate has ended",
                    None => "it has no certificate",
                };
                let text = format!(
                    "{cause}: make a token with `caprock token create --role {role}`, and start \
                     this {role} with it in --join-token-file"
                );
                if tls.mode() == Mode::Require {
                    return Err(IdentityError::Refused(text));
                }
                if cause.contains("ended") {
                    tracing::warn!("this {role} cannot prove who it is: {text}");
                }
                return Ok(None);
            }
        };
        tls.replace(own.material()).map_err(unusable)?;
        let mut keeper = Self {
            masters: Masters {
                addresses: masters,
                tls,
            },
            folder,
            own,
            names: applicant.names,
            trust: TrustBundle::default(),
            unconfirmed: false,
        };
        if as_new {
            keeper.become_new_agent().await?;
        }
        Ok(Some(keeper))
    }

    /// Who this process is.
    pub fn identity(&self) -> &caprock_tls::Identity {
        &self.own.identity
    }

    /// Runs until the process ends.
    pub async fn run(mut self) {
        loop {
            for address in self.masters.addresses.clone() {
                if let Err(status) = self.follow(&address).await {
                    tracing::debug!(address, %status, "does not say whom to trust");
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn follow(&mut self, address: &str) -> Result<(), Status> {
        let mut client = self.masters.connect(address).await?;
        let mut changes = client.trust(TrustRequest {}).await?.into_inner();
        let mut pause = Duration::ZERO;
        loop {
            tokio::select! {
                bundle = changes.message() => match bundle? {
                    Some(bundle) => self.take(bundle),
                    None => return Ok(()),
                },
                () = tokio::time::sleep(pause.max(PAUSE)) => {}
            }
            pause = LATER;
            if self.unconfirmed || self.own.is_old(SystemTime::now(), self.signs().as_ref()) {
                let spread = random::<1>().map_or(0, |[byte]| u32::from(byte));
                tokio::time::sleep(SPREAD * spread / 255).await;
                if let Err(error) = self.renew(false).await {
                    self.complain(&error);
                    if !matches!(error, IdentityError::Refused(_)) {
                        pause = SPREAD;
                    }
                } else if self.unconfirmed {
                    pause = PAUSE;
                }
            }
        }
    }

    /// The authority that signs now, as far as is known.
    fn signs(&self) -> Option<CertificateDer<'static>> {
        let signs = self.trust.authorities.last()?;
        Some(CertificateDer::from(signs.to_vec()))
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
        if is_new && let Err(error) = self.folder.store_authorities(&self.own.authorities) {
            tracing::warn!("the authorities were not kept: {error}");
        }
        if let Err(error) = self.apply() {
            tracing::warn!("what the masters say of whom to trust is unusable: {error}");
        }
    }

    fn apply(&self) -> Result<(), IdentityError> {
        let material = material(&self.own, &self.trust.revoked);
        self.masters.tls.replace(material).map_err(unusable)
    }

    async fn renew(&mut self, as_new_agent: bool) -> Result<(), IdentityError> {
        let wanted = RenewRequest {
            names: self.names.clone(),
            as_new_agent,
            ..RenewRequest::default()
        };
        let own = self.masters.renew(&wanted).await?;
        self.folder.store(&own)?;
        self.unconfirmed = own
            .authorities
            .last()
            .is_some_and(|signs| !self.own.is_signed_by(signs));
        self.own = own;
        self.apply()?;
        tracing::info!(
            "renewed the certificate of {}",
            describe(&self.own.identity)
        );
        Ok(())
    }

    async fn become_new_agent(&mut self) -> Result<(), IdentityError> {
        while let Err(error) = self.renew(true).await {
            if !matches!(error, IdentityError::Unreachable(_)) {
                return Err(error);
            }
            tracing::debug!("{error}");
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    fn complain(&self, error: &IdentityError) {
        let role = self.own.identity.role();
        let left = self.own.ends.duration_since(SystemTime::now());
        match left {
            Ok(left) => tracing::warn!(
                "the certificate was not renewed, and ends in {} minutes: {error}",
                left.as_secs() / 60
            ),
            Err(_) => tracing::error!(
                "the certificate has ended: make a token with `caprock token create --role \
                 {role}`, and start this {role} again with it in --join-token-file ({error})"
            ),
        }
    }
}

async fn join(
    masters: &[String],
    applicant: &Applicant,
    token: &JoinToken,
    stored: Option<Own>,
) -> Result<Own, IdentityError> {
    let request = match &stored {
        Some(own) => Request::again(&own.certificate.key)?,
        None => Request::new()?,
    };
    let mut applicant = applicant.clone();
    if applicant.role != Role::Agent {
        applicant.id = applicant
            .id
            .or(stored.map(|own| own.identity.id().to_owned()));
    }
    Masters::join_when_there(masters, &applicant, Proof::Token(token), &request).await
}

#[allow(clippy::needless_pass_by_value, reason = "`map_err` hands it over")]
fn unusable(error: TlsError) -> IdentityError {
    IdentityError::Refused(error.to_string())
}
