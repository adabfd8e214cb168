//! Who runs a command: the certificate that `caprock login` has left. For tokens and certificates,
//! it may be a master's own, too, on its machine, if this user can read it.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use caprock_identity::{Folder, IdentityError, Own};
use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_tls::{Mode, Tls};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::block_on;
use crate::cli::Target;
use crate::cmd::patience::until_answered;

/// Names another folder than the usual ones; `none` is for clusters that know nothing of this user.
const VARIABLE: &str = "CAPROCK_IDENTITY";
/// How often a running command checks for a new login.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Where the packages keep the data of a master.
pub const MASTER: &str = "/var/lib/caprock/master";

/// Where `caprock login` leaves the certificate of this user.
pub fn folder() -> anyhow::Result<Folder> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let path = match (set(VARIABLE), set("XDG_CONFIG_HOME"), set("HOME")) {
        (Some(path), ..) => PathBuf::from(path),
        (None, Some(config), _) => PathBuf::from(config).join("caprock/identity"),
        (None, None, Some(home)) => PathBuf::from(home).join(".config/caprock/identity"),
        _ => anyhow::bail!("there is no place for certificates: set HOME or {VARIABLE}"),
    };
    Ok(Folder::new(path))
}

/// What `caprock login` has left, while it is valid.
fn of_login() -> anyhow::Result<Option<Own>> {
    if std::env::var_os(VARIABLE).is_some_and(|value| value == "none") {
        return Ok(None);
    }
    // `HOME` may be that of another user.
    let Some(folder) = folder().ok().filter(|it| it.path().exists()) else {
        return Ok(None);
    };
    let own = folder.load()?;
    let valid = own
        .as_ref()
        .is_some_and(|own| own.is_valid(SystemTime::now()));
    if own.is_some() && !valid {
        eprintln!("your certificate is expired or not valid yet: run `caprock login`");
    }
    Ok(own.filter(|_| valid))
}

/// What there is to show when the masters are asked for tokens and certificates.
fn own() -> anyhow::Result<Option<Own>> {
    if let Some(own) = of_login()? {
        return Ok(Some(own));
    }
    if std::env::var_os(VARIABLE).is_some_and(|value| value == "none") {
        return Ok(None);
    }
    let master = caprock_master::identities::folder_in(MASTER.as_ref());
    match master.load() {
        Ok(own) => Ok(own.filter(|own| own.is_valid(SystemTime::now()))),
        // That of somebody else.
        Err(IdentityError::File { error, .. })
            if error.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// TLS for commands.
fn tls() -> anyhow::Result<Tls> {
    let tls = Tls::new(Mode::Allow)?;
    if let Some(own) = own().context("the certificate of this user")? {
        tls.replace(own.material())?;
    }
    Ok(tls)
}

/// Has all clients of this process show the certificate of a login. Once, before the first of them.
/// Not that of a master: with it they would refuse gateways and members that have none yet.
pub fn share() -> anyhow::Result<()> {
    let Some(own) = of_login().context("the certificate of this user")? else {
        return Ok(());
    };
    let (tls, folder) = (share_certificate(&own)?, folder()?);
    let reloader = std::thread::Builder::new().name("login".to_owned());
    reloader.spawn(move || reload(&folder, &tls, own))?;
    Ok(())
}

/// Follows new logins of the same user. Masters close a connection when its certificate expires or
/// its CA is retired, and a command such as `caprock run` has to reconnect then.
fn reload(folder: &Folder, tls: &Tls, mut current: Own) {
    loop {
        std::thread::sleep(RELOAD_INTERVAL);
        // The current certificate stays in use while the stored one is missing or unreadable.
        let Ok(Some(stored)) = folder.load() else {
            continue;
        };
        let is_new = stored.serial != current.serial || stored.authorities != current.authorities;
        if is_new && stored.identity == current.identity {
            if let Err(error) = tls.replace(stored.material()) {
                eprintln!("warning: cannot use the new certificate: {error}");
            }
            current = stored;
        }
    }
}

/// The same with this certificate, if there is one.
pub fn share_own(own: Option<Own>) -> anyhow::Result<()> {
    own.map_or(Ok(()), |own| share_certificate(&own).map(drop))
}

fn share_certificate(own: &Own) -> anyhow::Result<Tls> {
    let tls = Tls::new(Mode::Allow)?;
    tls.replace(own.material())?;
    let shared = caprock_client::tls::share(tls.clone());
    shared.map_err(|_| anyhow::anyhow!("the clients have certificates already"))?;
    Ok(tls)
}

/// Asks the masters, whichever of them leads, and waits while there is no leader.
pub fn ask<Q, T, F>(
    target: &Target,
    request: &Q,
    call: impl Fn(IdentitiesClient<Channel>, Q) -> F,
) -> anyhow::Result<T>
where
    Q: Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let masters = caprock_identity::Masters {
        addresses: target.masters.addresses().to_vec(),
        tls: tls()?,
    };
    let answer = until_answered(target, async || masters.ask_leader(request, &call).await);
    Ok(block_on(answer)??)
}
