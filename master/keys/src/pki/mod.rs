//! The cluster's own PKI. Every master maintains its certificate and follows the trusted CAs. The
//! leader also creates the CA, issues certificates and retires old CAs.
//!
//! ```text
//!   log ──► registry ─── PkiState ───► keep ──► Tls of this process
//!    ▲                                  │ leader: authority (create, rotate, retire)
//!    └── issue ◄── enrollment ◄─ grpc ◄─┴─ other processes request certificates
//! ```
//!
//! `names` decides which host names a certificate contains, `unlock` opens and seals the
//! CA's private key, and [`restore`] prepares both for a restored cluster.

mod administrators;
pub(crate) mod authority;
pub(crate) mod enrollment;
pub mod grpc;
pub mod issue;
mod keep;
mod logins;
pub mod names;
mod open_join;
pub mod removed;
pub mod restore;
pub mod tokens;
mod unlock;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use arc_swap::ArcSwap;
use bytes::Bytes;
use caprock_master_access::Authenticator;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_pki::client::Proof;
pub use caprock_pki::directory::directory_in;
use caprock_pki::names::names_of;
use caprock_pki::{
    AnyToken, Applicant, Authority, CertificateDir, JoinToken, LocalCertificate, Masters,
    NewCluster, Request, UnlockKey,
};
use caprock_tls::{Material, Mode, Role, Tls};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use crate::keyring::{Keyring, Keys};
pub(crate) use keep::keep;

/// How long a single-member cluster may take to create its CA.
const FORMING: Duration = Duration::from_secs(60 * 60);
/// How long a master that already has a certificate tries to join with an unused token. The limit
/// is needed because all masters may be trying to join at once, in which case none responds.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The keystore, with the parts of the master that the PKI uses.
#[derive(Debug)]
pub struct Pki {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub authenticator: Arc<Authenticator>,
    pub keys: Arc<Keys>,
    pub keystore: Keystore,
}

impl Pki {
    /// Returns the lifetime of new certificates.
    fn lifetime(&self) -> Duration {
        Duration::from_millis(self.published.config().certificate_lifetime_ms)
    }
}

/// The certificate, keys and PKI settings of this master.
#[derive(Debug)]
pub struct Keystore {
    tls: Tls,
    directory: CertificateDir,
    member: u64,
    /// Host names and addresses at which clients reach this master.
    names: ArcSwap<BTreeSet<String>>,
    /// The IP address that this master publishes.
    own_ip: IpAddr,
    pub keyring: Arc<Keyring>,
    /// Present if this process started with a new-cluster token.
    forming: Option<NewCluster>,
    /// False if the certificates come from an external PKI, or TLS is off.
    managed: bool,
    reserved: ArcSwap<enrollment::ReservedNames>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    own: Option<LocalCertificate>,
    /// Whether the leader issued `own` to this process. The log then has it, even if this member
    /// has not applied that entry yet.
    is_from_leader: bool,
    /// Whether this process has joined again with a token, and its log has not caught up since.
    is_ahead_of_log: bool,
    /// When the leader last issued a certificate whose validity period disagrees with this
    /// machine's clock.
    skew_seen_at: Option<Instant>,
    /// The signing CA, with its certificate.
    opened: Option<(Bytes, Arc<Authority>)>,
    /// What TLS was last configured with: the registry's state and this master's certificate.
    applied: Option<(
        Arc<caprock_registry::PkiState>,
        Option<CertificateDer<'static>>,
    )>,
}

/// Returns whether a master with these flags gets its certificate from the cluster's own CA.
pub fn is_managed(config: &MasterConfig) -> bool {
    config.tls.mode() != Mode::Off && config.tls.tls_cert.is_none()
}

impl Keystore {
    /// Loads the certificate of this master, or obtains one with its join token. `own` is the IP
    /// address that this master publishes.
    ///
    /// # Errors
    /// Fails if TLS is required and there is no way to get a certificate, or the masters refuse.
    pub fn start(
        config: &MasterConfig,
        own: IpAddr,
        tls: Tls,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(Self::load(config, own, tls))
    }

    async fn load(config: &MasterConfig, own: IpAddr, tls: Tls) -> anyhow::Result<Self> {
        let managed = is_managed(config);
        let outside = config.unlock_key_file.as_deref();
        let outside = outside.map(UnlockKey::from_file).transpose();
        let previous = config.previous_unlock_key_file.as_deref();
        ensure!(
            previous.is_none() || config.unlock_key_file.is_some(),
            caprock_process::invalid_setting::InvalidSetting(
                "--previous-unlock-key-file needs the new key in --unlock-key-file".into()
            )
        );
        let previous = previous.map(UnlockKey::from_file).transpose();
        let outside = outside.context("--unlock-key-file")?;
        let previous = previous.context("--previous-unlock-key-file")?;
        let given = outside.into_iter().chain(previous).collect();
        let names =
            names::of_master(config, own).map_err(caprock_process::invalid_setting::mark)?;
        let mut keystore = Self {
            tls,
            directory: directory_in(&config.data_dir),
            member: config.id,
            names: ArcSwap::from_pointee(names),
            own_ip: own,
            keyring: Arc::new(Keyring::load(&config.data_dir, given)?),
            forming: None,
            managed,
            reserved: ArcSwap::from_pointee(enrollment::ReservedNames::new(config)?),
            state: Mutex::default(),
        };
        if managed {
            keystore.begin(config).await?;
        }
        Ok(keystore)
    }

    /// Applies the names that have rights, and those for this master's certificate. `keep` then
    /// renews the certificate.
    ///
    /// # Errors
    /// Fails if a setting is invalid, which then keeps its previous value.
    pub fn follow(&self, config: &MasterConfig) -> anyhow::Result<()> {
        let reserved = enrollment::ReservedNames::new(config)?;
        self.reserved.store(Arc::new(reserved));
        let names = names::of_master(config, self.own_ip)?;
        self.names.store(Arc::new(names));
        Ok(())
    }

    /// Returns whether the other masters would refuse this one without a certificate. The wide
    /// opening may be for other networks than theirs; a host name is assumed to be inside.
    fn needs_certificate(&self, config: &MasterConfig) -> bool {
        let is_outside = |address: &String| {
            let address = address.parse::<SocketAddr>();
            address.is_ok_and(|it| self.tls.mode_from(it.ip()) == Mode::Require)
        };
        let are_all_outside = config.quorum.len() > 1 && config.quorum.values().all(is_outside);
        self.tls.mode() == Mode::Require || (are_all_outside && config.tls.open_to_users.is_empty())
    }

    async fn begin(&mut self, config: &MasterConfig) -> anyhow::Result<()> {
        let token = config.join.token().context("the join token")?;
        // Such a token has done its work by now, or is meant for another master.
        let token = token.filter(|it| !matches!(it, AnyToken::Join(it) if it.adds_member()));
        let own = match self.directory.load()? {
            Some(stored) => Some(Box::pin(self.rejoin(config, token, stored)).await),
            None => Box::pin(self.first_certificate(config, token)).await?,
        };
        let Some(own) = own else {
            return Ok(());
        };
        if own.is_valid(SystemTime::now()) {
            self.tls.replace(own.material())?;
            self.state.lock().own = Some(own);
            return Ok(());
        }
        // `keep` replaces the certificate as soon as the local log, which holds the CA, has been
        // read.
        tracing::warn!("the stored certificate is expired or not valid yet; reissuing it");
        if self.needs_certificate(config) {
            self.tls.replace(Material {
                authorities: own.authorities,
                ..Material::default()
            })?;
        }
        Ok(())
    }

    /// Joins again if there is an unused token. A token that fails never stops a master that has a
    /// certificate.
    async fn rejoin(
        &self,
        config: &MasterConfig,
        token: Option<AnyToken>,
        stored: LocalCertificate,
    ) -> LocalCertificate {
        let token = match token {
            Some(AnyToken::Join(it)) if self.directory.joined_with() != Some(it.id()) => it,
            _ => return stored,
        };
        let joining = self.join(config, &token, Some(&stored));
        let error = match tokio::time::timeout(REJOIN_TIMEOUT, joining).await {
            Ok(Ok(own)) => {
                self.state.lock().is_ahead_of_log = true;
                return own;
            }
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => "no other master answered".to_owned(),
        };
        tracing::warn!(
            error,
            "ignoring the join token; using the stored certificate"
        );
        stored
    }

    async fn first_certificate(
        &mut self,
        config: &MasterConfig,
        token: Option<AnyToken>,
    ) -> anyhow::Result<Option<LocalCertificate>> {
        let has_log = config.data_dir.join("raft").exists();
        let can_reissue =
            has_log && (self.keyring.external().is_some() || self.directory.unlock_key().exists());
        let cluster = match token {
            Some(AnyToken::Join(token)) if !can_reissue => {
                return self.join(config, &token, None).await.map(Some);
            }
            Some(AnyToken::New(it)) if !can_reissue || it.until() > SystemTime::now() => it,
            _ if !self.needs_certificate(config) => return Ok(None),
            _ if config.initial_members().len() == 1 => NewCluster::new(FORMING)?,
            _ if can_reissue => return Ok(None),
            _ => bail!(
                "this master has no certificate, so it cannot join the others. For a new cluster \
                 run `caprock token create --new-cluster` once, for an existing one `caprock token \
                 create` with --voter, --replace or --role master, and start this master with the \
                 token in --join-token-file. In a trusted network, --open needs no token"
            ),
        };
        let own = cluster.certificate(self.member)?;
        self.forming = Some(cluster);
        Ok(Some(own))
    }

    async fn join(
        &self,
        config: &MasterConfig,
        token: &JoinToken,
        stored: Option<&LocalCertificate>,
    ) -> anyhow::Result<LocalCertificate> {
        let others = config.quorum.iter().filter(|(id, _)| **id != self.member);
        let others = others.map(|(_, address)| address);
        let others = Vec::from_iter(config.join_addresses.iter().chain(others).cloned());
        ensure!(
            !others.is_empty(),
            "to join with a token, --quorum must name the existing members"
        );
        let applicant = Applicant {
            role: Role::Master,
            id: Some(self.member.to_string()),
            names: self.names(),
        };
        let request = match stored {
            Some(own) => Request::again(&own.certificate.key)?,
            None => Request::new()?,
        };
        let proof = Proof::Token(token);
        let own = Masters::join_with_retries(&others, &applicant, proof, &request).await?;
        self.directory.store(&own)?;
        self.directory.note_token(&token.id())?;
        self.state.lock().is_from_leader = true;
        tracing::info!(member = self.member, "joined the cluster with a token");
        Ok(own)
    }

    /// Returns the id of the cluster that the new-cluster token forms.
    pub fn new_cluster_id(&self) -> Option<String> {
        let forming = self.forming.as_ref()?;
        Some(forming.cluster())
    }

    /// Returns whether this master uses the cluster's own CA.
    pub fn are_managed(&self) -> bool {
        self.managed
    }

    fn names(&self) -> Vec<String> {
        self.names.load().iter().cloned().collect()
    }
}
