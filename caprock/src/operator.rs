//! The credentials of a command: a password, a [`bearer`] token, or the certificate that `caprock
//! login` stored. On a master's machine, commands for tokens and certificates may also use the
//! master's certificate.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Once, OnceLock};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use caprock_client::AccessProblem;
use caprock_client::credentials::authenticated;
use caprock_pki::{CertificateDir, IdentityError, LocalCertificate};
use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_tls::files::Files;
use caprock_tls::{Certificate, Mode, Peer, Tls};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::cli::Target;
use crate::cmd::login::{expiry, renewal};
use crate::cmd::retry::until_answered;
use crate::connection::{self, Connection};
use crate::{bearer, block_on, contexts};

/// How often a running command checks for a new login.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The data directory of a master that was installed from a package.
pub const MASTER: &str = "/var/lib/caprock/master";
/// The default data directory of a master in the container image.
const MASTER_IN_IMAGE: &str = "/var/lib/caprock/caprock-master";

/// The principal that this process authenticates as.
static PRINCIPAL: OnceLock<String> = OnceLock::new();

/// Returns the principal of the password or certificate in use, or `None` for an anonymous user.
pub fn principal() -> Option<&'static str> {
    PRINCIPAL.get().map(String::as_str)
}

/// Returns the directory in which `caprock login` stores the certificate of this user.
pub fn directory() -> anyhow::Result<CertificateDir> {
    let named = Connection::current().login.identity.clone();
    let path = named.or_else(|| Some(contexts::directory()?.join("identity")));
    let path = path.context("cannot store a certificate: set HOME, or pass --identity DIR")?;
    Ok(CertificateDir::new(path))
}

/// Returns whether `--identity none` turns stored certificates off.
fn is_anonymous() -> bool {
    let identity = Connection::current().login.identity.as_ref();
    identity.is_some_and(|path| path.as_os_str() == "none")
}

/// Returns the directory of `caprock login`, if this command may read it.
pub fn existing_directory() -> Option<CertificateDir> {
    // `HOME` may be that of another user.
    let directory = directory().ok().filter(|it| it.path().exists());
    directory.filter(|_| !is_anonymous())
}

/// Returns the certificate that `caprock login` stored, unless it has expired.
fn of_login() -> anyhow::Result<Option<LocalCertificate>> {
    static REPORTED: Once = Once::new();
    let Some(directory) = existing_directory() else {
        return Ok(None);
    };
    let own = directory.load()?;
    if let Some(own) = own.as_ref().filter(|it| !it.is_valid(SystemTime::now())) {
        REPORTED.call_once(|| eprintln!("{}", expiry::of_invalid(own)));
        return Ok(None);
    }
    Ok(own)
}

/// Returns the certificate of this machine's master, which token and certificate commands use if
/// the user is not logged in.
fn of_master() -> anyhow::Result<Option<LocalCertificate>> {
    if is_anonymous() || Connection::current().context.is_some() {
        return Ok(None);
    }
    let mut data_dirs = [MASTER, MASTER_IN_IMAGE].into_iter().map(Path::new);
    let Some(data_dir) = data_dirs.find(|it| it.exists()) else {
        return Ok(None);
    };
    let master = caprock_master::pki::directory_in(data_dir);
    match master.load() {
        Ok(own) => Ok(own.filter(|own| own.is_valid(SystemTime::now()))),
        // The certificate belongs to another user.
        Err(IdentityError::File { error, .. })
            if error.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Builds a command's TLS settings from the stored certificate and the files that flags name.
pub fn tls(own: Option<&LocalCertificate>) -> anyhow::Result<Tls> {
    let Connection {
        login,
        requires_tls,
        ..
    } = Connection::current();
    let files = Files {
        certificate: login.client_cert.clone(),
        key: login.client_key.clone(),
        authorities: login.ca_file.clone(),
        ..Files::default()
    };
    let requires_tls = *requires_tls || !files.is_empty();
    let mode = match requires_tls {
        true => Mode::Require,
        false => Mode::Allow,
    };
    let tls = Tls::new(mode)?;
    let mut stored = own.map(LocalCertificate::material).unwrap_or_default();
    // With a password or a token, do not send the certificate. Otherwise a wrong one would go
    // unnoticed, because the certificate would authenticate the user.
    if !sends_certificate() {
        stored.own = None;
    }
    if bearer::is_of_login() || bearer::is_of_task() {
        stored.authorities = bearer::authorities()?;
    }
    tls.replace(stored)?;
    tls.replace_files(files.read()?)?;
    Ok(tls)
}

/// Gives all clients of this process their credentials; call it before the first is created. A
/// master's certificate is not used here: with it, clients would refuse plaintext gateways.
pub fn share() -> anyhow::Result<()> {
    let own = of_login().context("cannot load your certificate")?;
    bearer::choose(own.is_some())?;
    let tls = tls(own.as_ref())?;
    let shared = caprock_client::tls::share(tls.clone());
    shared.map_err(|_| anyhow::anyhow!("the clients have certificates already"))?;
    expiry::warn_of_file(&tls);
    let principal = match Connection::current().password()? {
        Some((principal, secret)) => {
            caprock_client::credentials::share(principal, &secret);
            Some(principal.to_owned())
        }
        None if bearer::is_used() => bearer::share()?,
        None => certified_principal(&tls),
    };
    if let Some(principal) = principal {
        PRINCIPAL.get_or_init(|| principal);
    }
    if let Some(own) = own.filter(|_| sends_certificate()) {
        let directory = directory()?;
        if Connection::current().login.client_cert.is_none() {
            renewal::watch(&directory);
        }
        let reloader = std::thread::Builder::new().name("login".to_owned());
        reloader.spawn(move || reload(&directory, &tls, own))?;
    }
    Ok(())
}

fn sends_certificate() -> bool {
    Connection::current().login.principal.is_none() && !bearer::is_used()
}

/// Keeps the login valid, and reloads its certificate whenever a command has replaced it for the
/// same user. Masters close a connection when its certificate expires or its CA is retired, and a
/// command such as `caprock run` then has to reconnect.
fn reload(directory: &CertificateDir, tls: &Tls, mut current: LocalCertificate) {
    loop {
        renewal::check();
        // The current certificate stays in use while the stored one is missing or unreadable.
        if let Ok(Some(stored)) = directory.load()
            && (stored.serial != current.serial || stored.authorities != current.authorities)
            && stored.identity == current.identity
        {
            if let Err(error) = tls.replace(stored.material()) {
                eprintln!("warning: cannot use the new certificate: {error}");
            }
            current = stored;
        }
        std::thread::sleep(RELOAD_INTERVAL);
    }
}

/// Returns the principal that servers derive from the client certificate.
fn certified_principal(tls: &Tls) -> Option<String> {
    let own = tls.material().own?;
    let certificate = Certificate::read(own.chain.first()?).ok()?;
    let mut peer = Peer::plain(([0; 4], 0).into(), [0; 4].into(), tls.mode());
    peer.certificate = Some(certificate.into());
    peer.principal()
}

/// Makes all clients of this process use this certificate, if there is one.
pub fn share_own(own: Option<LocalCertificate>) -> anyhow::Result<()> {
    let Some(own) = own else {
        return Ok(());
    };
    let tls = Tls::new(Mode::Allow)?;
    tls.replace(own.material())?;
    let shared = caprock_client::tls::share(tls);
    shared.map_err(|_| anyhow::anyhow!("the clients have certificates already"))
}

/// Calls the current leader, and waits while there is none.
pub fn ask<Q, T, F>(
    target: &Target,
    request: &Q,
    call: impl Fn(IdentitiesClient<Channel>, Request<Q>) -> F,
) -> anyhow::Result<T>
where
    Q: Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    ask_with(target, request, Password::ForVerifiedServers, call)
}

/// Which servers receive the user's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Password {
    ForVerifiedServers,
    /// Also those of this machine, where `caprock quorum add` works without a CA.
    ForLocalServers,
}

/// Does the same as [`ask`], with a choice about the password.
pub fn ask_with<Q, T, F>(
    target: &Target,
    request: &Q,
    password: Password,
    call: impl Fn(IdentitiesClient<Channel>, Request<Q>) -> F,
) -> anyhow::Result<T>
where
    Q: Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let login = of_login().context("cannot load your certificate")?;
    let is_master = login.is_none() && sends_certificate();
    let own = match login {
        Some(own) => Some(own),
        None => of_master().context("cannot load your certificate")?,
    };
    let tls = tls(own.as_ref())?;
    // Without a CA these calls accept any server, so a password would be sent to an unverified one.
    let is_loopback = |it: &String| it.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    let is_local = target.masters.known().iter().all(is_loopback);
    let is_trusted = !tls.material().authorities.is_empty()
        || (password == Password::ForLocalServers && is_local);
    let call = |client, request: Q| match is_trusted {
        true => call(client, authenticated(Request::new(request))),
        false => call(client, Request::new(request)),
    };
    let answer = until_answered(target, async |addresses| {
        let tls = tls.clone();
        let masters = caprock_pki::Masters { addresses, tls };
        let answer = masters.ask_leader(request, &call).await;
        // A new cluster replaces its first CA within seconds, and with it the master's certificate.
        if answer.is_err()
            && is_master
            && let Ok(Some(own)) = of_master()
        {
            let was_anonymous = masters.tls.material().own.is_none();
            match masters.tls.replace(own.material()) {
                // The master was still starting when this command began.
                Ok(()) if was_anonymous => return masters.ask_leader(request, &call).await,
                Ok(()) => {}
                Err(error) => {
                    eprintln!("warning: cannot use the master's new certificate: {error}");
                }
            }
        }
        answer
    });
    match block_on(answer)? {
        Err(error @ IdentityError::Refused(_)) if !is_trusted => {
            Err(error).context(connection::advice(AccessProblem::TlsRequired))
        }
        answer => Ok(answer?),
    }
}
