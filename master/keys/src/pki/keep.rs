//! The background task of every master: it applies the CAs and revocations in the log, keeps this
//! master's certificate current and, on the leader, manages the CAs.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::ensure;
use caprock_master_state::machine::Leading;
use caprock_pki::client::material;
use caprock_pki::{LocalCertificate, Masters, Request, sha256};
use caprock_process::threads;
use caprock_proto::caprock::identity::RenewRequest;
use caprock_proto::caprock::registry::IdentityRole;
use caprock_tls::{Identity, Role};
use rustls::pki_types::CertificateDer;

use super::authority::failure;
use super::issue::{IssueRequest, issue};
use super::removed::{Removals, predates_epoch};
use super::{Keystore, Pki};

/// Interval between checks while nothing changes.
const PAUSE: Duration = Duration::from_secs(2);
/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// Failures that are shorter than this are not logged, because members start one after another.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// Interval between warnings, and between renewals while clocks disagree.
const BACKOFF: Duration = Duration::from_secs(60);
const CLOCK_SKEW: &str = "the leader's certificates are not valid by this machine's clock: \
                          synchronize the clocks of all masters";

/// Runs until the process exits.
pub(crate) async fn keep(pki: Arc<Pki>) {
    if !pki.keystore.are_managed() {
        return;
    }
    let mut logged = pki.published.pki();
    let mut leadership = pki.store.leadership();
    // This holds when the current run of failures began, and when it was last logged.
    let mut failing: Option<(Instant, Option<Instant>)> = None;
    let mut removals = Removals::default();
    loop {
        logged.mark_unchanged();
        leadership.mark_unchanged();
        let pause = match Box::pin(pki.keystore.reconcile(&pki, &mut removals)).await {
            Ok(()) => {
                failing = None;
                PAUSE
            }
            Err(error) => {
                let (since, logged) = failing.get_or_insert((Instant::now(), None));
                let is_due = logged.is_none_or(|at| at.elapsed() > BACKOFF);
                if since.elapsed() > QUIET_PERIOD && is_due {
                    tracing::warn!(%error, "cannot maintain this master's certificate");
                    *logged = Some(Instant::now());
                }
                RETRY
            }
        };
        tokio::select! {
            changed = logged.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Keystore {
    async fn reconcile(&self, pki: &Pki, removals: &mut Removals) -> anyhow::Result<()> {
        // A new member replays the log from the beginning. If it applied the old CAs from those
        // entries, it would reject the leader and never learn of the current CAs.
        if !pki.store.has_applied_its_admission() {
            return Ok(());
        }
        // The same holds for a member that has missed a rotation, and has returned with a token.
        if self.state.lock().is_ahead_of_log && pki.store.readiness().is_err() {
            return Ok(());
        }
        self.state.lock().is_ahead_of_log = false;
        self.apply(pki)?;
        let registry = pki.published.registry_to_keep();
        let leads = pki.store.leads();
        let Some(record) = registry.pki().authorities().last().cloned() else {
            if leads && registry.cluster_id().is_some() {
                let made = self.make_authority(pki).await;
                made.map_err(|status| failure(&status))?;
            }
            return Ok(());
        };
        self.reissue_if_unusable(pki).await?;
        let signing = CertificateDer::from(record.certificate.to_vec());
        let mut renewed = Ok(());
        if self.needs_renewal(pki, registry.pki(), &signing) {
            renewed = self.renew(pki, &signing).await;
        }
        // This follows the renewal, because it revokes the certificate from before a recovery.
        removals.reconcile(pki).await.and(renewed)?;
        if leads {
            let sealed = self.seal_outside(pki).await;
            let retired = self.retire_authorities(pki).await;
            sealed.and(retired).map_err(|status| failure(&status))?;
        }
        Ok(())
    }

    /// Signs a certificate locally if peers would reject the current one. This needs no leader,
    /// because after a long outage no leader can be elected until a majority of the members has
    /// reissued its certificates.
    async fn reissue_if_unusable(&self, pki: &Pki) -> anyhow::Result<()> {
        let is_usable = |own: &LocalCertificate| {
            own.is_valid(SystemTime::now()) && own.authorities.iter().any(|ca| own.is_signed_by(ca))
        };
        if self.state.lock().own.as_ref().is_some_and(is_usable) {
            return Ok(());
        }
        let authority = self.signing(pki).await?;
        let registry = pki.published.registry_to_keep();
        let cluster = registry.cluster_id().unwrap_or_default();
        let identity = Identity::new(cluster, Role::Master, &self.member.to_string())?;
        let own = authority.issue_own(&identity, &self.names(), pki.lifetime())?;
        tracing::info!("signed a certificate locally with the CA key");
        self.install(pki, own, false)
    }

    fn needs_renewal(
        &self,
        pki: &Pki,
        logged: &caprock_registry::PkiState,
        signing: &CertificateDer<'_>,
    ) -> bool {
        let state = self.state.lock();
        let Some(own) = &state.own else {
            return true;
        };
        let id = self.member.to_string();
        let record = logged.certificate(IdentityRole::Master, &id, own.serial.as_bytes());
        (record.is_none() && !state.is_from_leader)
            || record.is_some_and(|it| predates_epoch(pki, it))
            || !self.is_confirmed(logged, signing)
            || own.is_old(SystemTime::now(), Some(signing))
            || own.hosts != **self.names.load()
    }

    /// Returns whether the log shows that this master no longer depends on an older CA.
    fn is_confirmed(&self, logged: &caprock_registry::PkiState, signing: &[u8]) -> bool {
        let (id, signer) = (self.member.to_string(), sha256(signing));
        let mut own = logged.certificates_of(IdentityRole::Master, &id);
        own.any(|it| it.authority == signer[..] && !it.unconfirmed)
    }

    /// Gets a certificate that is recorded in the log.
    async fn renew(&self, pki: &Pki, signing: &[u8]) -> anyhow::Result<()> {
        let skew_seen_at = self.state.lock().skew_seen_at;
        ensure!(
            skew_seen_at.is_none_or(|at| at.elapsed() > BACKOFF),
            CLOCK_SKEW
        );
        let own = match pki.store.leads() {
            true => self.sign_own(pki).await?,
            false => self.ask_leader(pki).await?,
        };
        if own.is_old(SystemTime::now(), None) {
            self.state.lock().skew_seen_at = Some(Instant::now());
            ensure!(own.is_valid(SystemTime::now()), CLOCK_SKEW);
        }
        self.install(pki, own, true)?;
        tracing::info!("this master has a new certificate");
        // A follower applies the log entry a moment later, and would request another certificate in
        // the meantime.
        let mut logged = pki.published.pki();
        let confirmed = logged.wait_for(|logged| self.is_confirmed(logged, signing));
        drop(tokio::time::timeout(RETRY, confirmed).await);
        Ok(())
    }

    fn install(
        &self,
        pki: &Pki,
        own: LocalCertificate,
        is_from_leader: bool,
    ) -> anyhow::Result<()> {
        // A disk that hangs must not block the thread that serves `/ready`.
        threads::compute(true, || self.directory.store(&own))?;
        let mut state = self.state.lock();
        (state.own, state.is_from_leader) = (Some(own), is_from_leader);
        drop(state);
        self.apply(pki)
    }

    /// Configures TLS with the CAs and revocations in the log, and this master's certificate.
    fn apply(&self, pki: &Pki) -> anyhow::Result<()> {
        let registry = pki.published.registry_to_keep();
        let logged = registry.pki();
        let Some(mut own) = self.state.lock().own.clone() else {
            return Ok(());
        };
        if !logged.authorities().is_empty() {
            let authorities = logged.authorities().iter();
            let authorities = authorities.map(|it| CertificateDer::from(it.certificate.to_vec()));
            let authorities: Vec<_> = authorities.collect();
            if own.authorities != authorities {
                own.authorities = authorities;
                threads::compute(true, || self.directory.store_authorities(&own.authorities))?;
                self.state.lock().own = Some(own.clone());
            }
        }
        let shown = own.certificate.chain.first().cloned();
        let applied = (Arc::clone(logged), shown);
        let mut state = self.state.lock();
        let known = state.applied.as_ref();
        if known.is_some_and(|(last, own)| Arc::ptr_eq(last, &applied.0) && *own == applied.1) {
            return Ok(());
        }
        let revoked: Vec<_> = logged.revoked().cloned().collect();
        self.tls.replace(material(&own, &revoked))?;
        state.applied = Some(applied);
        Ok(())
    }

    async fn sign_own(&self, pki: &Pki) -> anyhow::Result<LocalCertificate> {
        let request = Request::new()?;
        let wanted = IssueRequest {
            role: Role::Master,
            id: &self.member.to_string(),
            names: &self.names(),
            request: request.as_bytes(),
            token: "",
            // The leader receives its certificate directly, so there is nothing to confirm.
            renews: None,
            principal: "",
        };
        let issued = issue(pki, wanted).await;
        let issued = issued.map_err(|status| failure(&status))?;
        Ok(caprock_pki::client::own(&request, issued)?)
    }

    async fn ask_leader(&self, pki: &Pki) -> anyhow::Result<LocalCertificate> {
        let members = pki.store.status().members;
        let masters = Masters {
            addresses: members.into_iter().map(|member| member.address).collect(),
            tls: self.tls.clone(),
        };
        let wanted = RenewRequest {
            names: self.names(),
            ..RenewRequest::default()
        };
        Ok(masters.renew(&wanted).await?)
    }
}
