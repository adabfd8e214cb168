//! Renews the certificate of `caprock login` while commands use it.
//!
//! Beside its own work, a command asks a master for the current CAs. It renews the login if that is
//! getting old, or if the CA was rotated. The commands of one login take turns through the lock on
//! its directory, and share the time of the next check through a file, which the Python package
//! also reads.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use caprock_login::now;
use caprock_pki::{CertificateDir, IdentityError, LocalCertificate, Masters};
use caprock_process::atomic_file::{self, Survives};
use caprock_proto::caprock::identity::{RenewRequest, TrustBundle, TrustRequest};
use caprock_tls::{Mode, Role, Tls};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::{expiry, ms};
use crate::bearer::stored::{lock, open};
use crate::connection::Connection;
use crate::{block_on, learned, output};

const FILE: &str = "renewal.json";
/// The longest time between two checks of a login in use. It is well below `--keep-old 1mins`,
/// which the manual advises after the theft of a master.
const CHECK_SECONDS: u64 = 15;
/// How long a master may be silent before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);
/// The limit of one request. A command that needs no cluster may wait this long before it exits.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The login with which this command authenticates.
static IN_USE: OnceLock<CertificateDir> = OnceLock::new();
/// Held during a check, so that the process does not exit in the middle of it.
static CHECKING: Mutex<()> = Mutex::new(());

/// The result of the last check of one certificate.
#[derive(Debug, Default, Serialize, Deserialize)]
struct State {
    serial: String,
    ends_ms: i64,
    /// The time of the next check, in seconds since the Unix epoch.
    check_at: u64,
    /// Says that the login will end, and why it is not renewed.
    warning: Option<String>,
    /// The binary that wrote the file. The Python package runs it to renew the login.
    program: Option<PathBuf>,
}

impl State {
    fn load(directory: &CertificateDir, own: &LocalCertificate) -> Self {
        let bytes = std::fs::read(directory.path().join(FILE)).unwrap_or_default();
        let state = serde_json::from_slice::<Self>(&bytes).ok();
        // A time that is too far ahead was written before the clock was corrected.
        let latest = now() + lifetime(own).as_secs() / 10 + CHECK_SECONDS;
        let is_own = |it: &Self| it.serial == own.serial.to_string() && it.ends_ms == ms(own.ends);
        let state = state.filter(|it| is_own(it) && it.check_at <= latest);
        state.unwrap_or_default()
    }

    fn store(
        directory: &CertificateDir,
        own: &LocalCertificate,
        pause_seconds: u64,
        warning: Option<String>,
    ) -> anyhow::Result<()> {
        let program = std::env::current_exe().ok();
        let state = Self {
            serial: own.serial.to_string(),
            ends_ms: ms(own.ends),
            check_at: now() + pause_seconds,
            warning,
            program: program.filter(|path| path.to_str().is_some()),
        };
        let path = directory.path().join(FILE);
        atomic_file::replace(&path, &serde_json::to_vec(&state)?, Survives::ProcessCrash)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Stores a new login in place of any other.
pub fn begin(directory: &CertificateDir, own: &LocalCertificate) -> anyhow::Result<()> {
    // A renewal of the previous login must not replace this one.
    let _lock = lock(directory.path())?;
    directory.store(own)?;
    learned::store_login(directory.path(), &own.serial);
    State::store(directory, own, 0, None)
}

/// Makes [`check`] keep this login valid.
pub fn watch(directory: &CertificateDir) {
    IN_USE.get_or_init(|| directory.clone());
}

/// Renews the login in use if that is due, and warns once if it is about to end.
pub fn check() {
    check_in_use(false);
}

/// Works like [`check`], for a command that has just rotated the CA.
pub fn check_now() {
    check_in_use(true);
}

fn check_in_use(is_forced: bool) {
    static WARNED: Once = Once::new();
    let Some(directory) = IN_USE.get() else {
        return;
    };
    let _checking = CHECKING.lock();
    // After a logout or an expiry, the command's own requests report the problem.
    let Some(own) = valid_login(directory) else {
        return;
    };
    let state = State::load(directory, &own);
    let warning = if is_forced || state.check_at <= now() {
        take_turn(directory, &own, state.warning)
            .unwrap_or_else(|error| expiry::of_login(&own, false, &error))
    } else {
        state.warning
    };
    if let Some(warning) = warning {
        WARNED.call_once(|| eprintln!("warning: {}", output::visible(&warning)));
    }
}

/// Returns the stored certificate if it is that of a person, and has not expired.
fn valid_login(directory: &CertificateDir) -> Option<LocalCertificate> {
    let own = directory.load().ok().flatten();
    own.filter(|it| it.identity.role() == Role::Operator && it.is_valid(SystemTime::now()))
}

/// Checks the login unless another command does, and returns the warning that applies afterwards.
fn take_turn(
    directory: &CertificateDir,
    own: &LocalCertificate,
    last_warning: Option<String>,
) -> anyhow::Result<Option<String>> {
    check_owner(directory)?;
    let lock = open(directory.path())?;
    match lock.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => return Ok(last_warning),
        tried => tried.context("cannot lock its directory")?,
    }
    if valid_login(directory).is_none_or(|it| it.serial != own.serial) {
        return Ok(None);
    }
    // This also proves that the directory is writable before a certificate is issued.
    let pause = (lifetime(own).as_secs() / 20).clamp(1, CHECK_SECONDS);
    State::store(directory, own, pause, last_warning)?;
    let mut is_rotated = false;
    let checked = block_on(async {
        let (master, trust) = first_to_answer(own).await?;
        let trusted = trust.authorities.iter();
        let trusted = Vec::from_iter(trusted.map(|der| CertificateDer::from(der.to_vec())));
        is_rotated = has_old_ca(own, &trusted);
        let is_unrecorded = trust.unrecorded_serial == own.serial.as_bytes();
        if is_rotated || is_unrecorded || is_old(own, SystemTime::now()) {
            return renew_at(&master, directory, own).await;
        }
        // A retired CA may have been stolen.
        if trusted != own.authorities && trusted.last() == own.authorities.last() {
            directory.store_authorities(&trusted)?;
        }
        Ok(own.clone())
    })?;
    match checked {
        // If this machine's clock is days ahead, every new certificate looks old.
        Ok(new) if is_old(&new, SystemTime::now()) && new.serial != own.serial => {
            State::store(directory, &new, lifetime(&new).as_secs() / 10, None).map(|()| None)
        }
        Ok(current) => State::store(directory, &current, pause, None).map(|()| None),
        Err(error) => {
            let warning = expiry::of_login(own, is_rotated, &error);
            State::store(directory, own, pause, warning.clone()).map(|()| warning)
        }
    }
}

/// Renews the stored login for `caprock login`, whatever its age.
pub fn renew(directory: &CertificateDir) -> anyhow::Result<LocalCertificate> {
    check_owner(directory)?;
    let _lock = lock(directory.path())?;
    let own = valid_login(directory).context("it was deleted or has expired")?;
    block_on(async {
        let (master, _) = first_to_answer(&own).await?;
        renew_at(&master, directory, &own).await
    })?
}

/// Under `sudo -E`, root would replace the files with ones that their user cannot read.
fn check_owner(directory: &CertificateDir) -> anyhow::Result<()> {
    let path = directory.identity();
    let owner = path.metadata().map(|it| it.uid());
    let owner = owner.with_context(|| format!("cannot read {}", path.display()))?;
    let is_own = owner == rustix::process::geteuid().as_raw();
    ensure!(is_own, "{} belongs to another user", path.display());
    Ok(())
}

fn lifetime(own: &LocalCertificate) -> Duration {
    own.ends.duration_since(own.begins).unwrap_or_default()
}

/// Returns whether a fifth of the lifetime has passed. A process renews later, but a person must be
/// able to return from a holiday.
fn is_old(own: &LocalCertificate, now: SystemTime) -> bool {
    now >= own.begins + lifetime(own) / 5
}

/// Returns whether a newer CA signs than the one of this certificate. A master that lags may still
/// name an earlier one, which the login knows.
fn has_old_ca(own: &LocalCertificate, trusted: &[CertificateDer<'static>]) -> bool {
    let unknown = trusted.last().filter(|it| !own.authorities.contains(it));
    let signing = unknown.or(own.authorities.last());
    !trusted.is_empty() && signing.is_some_and(|it| !own.is_signed_by(it))
}

fn client(address: &str, own: &LocalCertificate) -> anyhow::Result<Masters> {
    let tls = Tls::new(Mode::Require)?;
    tls.replace(own.material())?;
    let addresses = vec![address.to_owned()];
    Ok(Masters { addresses, tls })
}

async fn in_time<T>(request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let answer = tokio::time::timeout(TIMEOUT, Box::pin(request)).await;
    answer.ok().context("no master has answered")?
}

/// Returns the address of a master that responds, and the CAs that it trusts.
async fn first_to_answer(own: &LocalCertificate) -> anyhow::Result<(String, TrustBundle)> {
    let addresses = Connection::current().target()?.known();
    ensure!(!addresses.is_empty(), "no master address is known");
    let asked = addresses.into_iter().zip(0_u32..).map(|(address, place)| {
        Box::pin(async move {
            tokio::time::sleep(HEAD_START * place).await;
            let masters = client(&address, own)?;
            let trust = masters.ask_leader(&TrustRequest {}, |mut client, request| async move {
                let first = client.trust(request).await?.into_inner().message().await?;
                let first = first.ok_or_else(|| tonic::Status::unavailable("it is shutting down"));
                first.map(tonic::Response::new)
            });
            let trust = trust.await?;
            anyhow::Ok((address, trust))
        })
    });
    in_time(async { Ok(futures::future::select_ok(asked).await?.0) }).await
}

/// Replaces the stored certificate. The caller holds the lock.
async fn renew_at(
    master: &str,
    directory: &CertificateDir,
    own: &LocalCertificate,
) -> anyhow::Result<LocalCertificate> {
    let new = replace(master, directory, own).await?;
    if new.authorities.last().is_none_or(|it| own.is_signed_by(it)) {
        return Ok(new);
    }
    // The masters keep the old CA until they have seen a certificate of the new one in use.
    match replace(master, directory, &new).await {
        Ok(confirmed) => Ok(confirmed),
        Err(error) => {
            tracing::debug!(%error, "cannot confirm the new CA; the next renewal will");
            Ok(new)
        }
    }
}

async fn replace(
    master: &str,
    directory: &CertificateDir,
    own: &LocalCertificate,
) -> anyhow::Result<LocalCertificate> {
    let (masters, request) = (client(master, own)?, RenewRequest::default());
    let new = in_time(async {
        loop {
            match masters.renew(&request).await {
                // An election may be in progress.
                Err(IdentityError::Unreachable(_)) => tokio::time::sleep(HEAD_START).await,
                answer => return Ok(answer?),
            }
        }
    });
    let new = new.await?;
    directory.store(&new)?;
    if learned::is_login(directory.path(), &own.serial) {
        learned::store_login(directory.path(), &new.serial);
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use caprock_pki::Authority;
    use caprock_tls::Identity;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn login(authority: &Authority) -> LocalCertificate {
        let identity = Identity::new("c", Role::Operator, "ann").unwrap();
        authority.issue_own(&identity, &[], 30 * DAY).unwrap()
    }

    #[test]
    fn login_that_was_just_used_lasts_for_three_weeks() {
        let own = login(&Authority::new("c", None, SystemTime::now()).unwrap());
        assert!(!is_old(&own, SystemTime::now() + 4 * DAY));
        assert!(is_old(&own, own.ends - 24 * DAY));
    }

    #[test]
    fn only_a_newer_ca_makes_a_young_login_due() {
        let old = Authority::new("c", None, SystemTime::now()).unwrap();
        let new = Authority::new("c", Some(&old), SystemTime::now()).unwrap();
        let both = [old.certificate().clone(), new.certificate().clone()];
        let (mut before, mut after) = (login(&old), login(&new));
        assert!(!has_old_ca(&before, &both[..1]) && !has_old_ca(&before, &[]));
        assert!(has_old_ca(&before, &both));
        // A renewal stores the CAs first, and may be interrupted.
        before.authorities = both.to_vec();
        assert!(has_old_ca(&before, &both));
        after.authorities = both.to_vec();
        assert!(!has_old_ca(&after, &both) && !has_old_ca(&after, &both[..1]));
    }
}
