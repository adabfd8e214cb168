//! `caprock login`: gets a certificate for this user, or tokens from the provider.

pub mod expiry;
mod provider;
mod redirect;

use std::process::ExitCode;

use anyhow::Context;
use caprock_pki::client::{Proof, describe};
use caprock_pki::{
    AnyToken, Applicant, CertificateDir, IdentityError, LocalCertificate, Masters, Request,
};
use caprock_proto::caprock::identity::{ListTokensRequest, RenewRequest};
use caprock_tls::{Mode, Role, Tls};

use crate::cli::LoginFlags;
use crate::cmd::retry::until_answered;
use crate::connection::Connection;
use crate::contexts::Contexts;
use crate::output::{self, Format};
use crate::teams::Listing;
use crate::{block_on, learned, operator};

const NO_CREDENTIALS: &str = "no credentials to log in with: pass a token from `caprock token \
    create --role operator` in --join-token-file, or run this on a master's machine with its \
    --data-dir";

pub fn run(flags: &LoginFlags) -> anyhow::Result<ExitCode> {
    let is_asked_for =
        flags.browser || flags.device || (flags.authority.is_some() && flags.principal.is_none());
    match is_asked_for || !has_means_for_certificate(flags) {
        true => through_provider(flags, is_asked_for),
        false => with_certificate(flags),
    }
}

fn has_means_for_certificate(flags: &LoginFlags) -> bool {
    let of_master = caprock_master::pki::directory_in(operator::MASTER.as_ref());
    flags.principal.is_some()
        || flags.name.is_some()
        || flags.data_dir.is_some()
        || flags.join.join_token.is_some()
        || flags.join.join_token_file.is_some()
        || of_master.load().is_ok_and(|own| own.is_some())
}

fn through_provider(flags: &LoginFlags, is_asked_for: bool) -> anyhow::Result<ExitCode> {
    let directory = operator::directory()?;
    let stored = block_on(Box::pin(async {
        let cluster = provider::Cluster::connect(flags, &directory).await;
        let cluster = cluster.map_err(|error| match is_asked_for {
            true => error,
            false => anyhow::anyhow!("{NO_CREDENTIALS}. No provider can be used either: {error:#}"),
        })?;
        cluster.log_in(flags, &directory).await
    }))??;
    let (name, path) = (&stored.principal, directory.path().to_string_lossy());
    let expires_ms = i64::try_from(stored.expires_at.saturating_mul(1000)).unwrap_or(i64::MAX);
    match flags.output {
        Format::Json => output::print_one(&serde_json::json!({
            "name": name, "expires_ms": expires_ms, "directory": path,
        }))?,
        Format::Table => println!(
            "logged in as {}; the tokens are in {path}",
            output::visible(name)
        ),
    }
    if !stored.can_refresh() {
        eprintln!(
            "warning: the provider issued no refresh token, so this login expires at {}",
            output::utc(expires_ms)
        );
    }
    caprock_client::credentials::share_token(&stored.token)?;
    if let Err(error) = report_token(flags, name) {
        eprintln!("warning: cannot check your rights: {error:#}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints what the masters hold against a new token, or else its rights.
fn report_token(flags: &LoginFlags, name: &str) -> anyhow::Result<()> {
    let operator = super::lookup::operator(&flags.target);
    let status = block_on(super::whoami::status(&operator))??;
    match status.refusal.or(status.warning) {
        Some(text) => eprintln!("warning: {}", output::visible(&text)),
        None => report_rights(flags, name)?,
    }
    Ok(())
}

fn with_certificate(flags: &LoginFlags) -> anyhow::Result<ExitCode> {
    let own = block_on(log_in(flags))??;
    let directory = operator::directory()?;
    directory.store(&own)?;
    learned::store_login(directory.path(), &own.serial);
    let (name, path) = (describe(&own.identity), directory.path().to_string_lossy());
    match flags.output {
        Format::Json => output::print_one(&serde_json::json!({
            "name": own.identity.id(), "expires_ms": ms(own.ends), "directory": path,
        }))?,
        Format::Table => {
            let until = output::utc(ms(own.ends));
            println!("logged in as {name} until {until}; the certificate is in {path}");
        }
    }
    // The certificate is stored at this point, so a failed query must not fail the command.
    if let Err(error) = report_certificate(flags, own) {
        eprintln!("warning: cannot check your rights: {error:#}");
    }
    Ok(ExitCode::SUCCESS)
}

fn report_certificate(flags: &LoginFlags, own: LocalCertificate) -> anyhow::Result<()> {
    let name = own.identity.id().to_owned();
    operator::share_own(Some(own))?;
    let has_token = flags.join.join_token.is_some() || flags.join.join_token_file.is_some();
    if flags.principal.is_none() && !has_token {
        warn_unless_administrator(flags, &name)?;
    }
    report_rights(flags, &name)
}

/// A login from a master's data directory is meant for an administrator, but the masters appoint
/// one only if they have no ACL file.
fn warn_unless_administrator(flags: &LoginFlags, name: &str) -> anyhow::Result<()> {
    let request = ListTokensRequest {};
    let listed = operator::ask(&flags.target, &request, |mut client, request| async move {
        client.list_tokens(request).await
    });
    match listed {
        Err(error) if matches!(error.downcast_ref(), Some(IdentityError::Refused(_))) => {
            eprintln!(
                "warning: the cluster's ACLs do not make '{name}' an administrator, so this login \
                 cannot create tokens. Give that name the role 'admin' in the setting 'acls', or \
                 log in with the --name of an administrator"
            );
            Ok(())
        }
        listed => listed.map(drop),
    }
}

/// Names the user's team, and warns if neither the ACLs nor a team give the user any rights.
fn report_rights(flags: &LoginFlags, name: &str) -> anyhow::Result<()> {
    let operator = super::lookup::operator(&flags.target);
    let listing = block_on(Listing::fetch(&operator))??;
    if listing.teams.is_empty() && !listing.sees_all_tasks {
        eprintln!(
            "warning: '{name}' has no rights in this cluster, and later commands use this login. \
             Ask an administrator to run 'caprock team add TEAM {name}', or log in with the --name \
             of an administrator"
        );
    } else if let Some(team) = caprock_model::team::stored(&listing.current) {
        eprintln!("your team is '{}'", output::visible(team));
        remember_team(team)?;
    }
    Ok(())
}

/// Stores the user's team in a context that selects none, so that commands stay in it when the user
/// is added to a second team. Another selection is kept, because the user may have chosen it.
fn remember_team(team: &str) -> anyhow::Result<()> {
    let connection = Connection::current();
    let Some(name) = &connection.context else {
        return Ok(());
    };
    if let Some(selected) = &connection.team {
        if selected != team {
            eprintln!(
                "warning: the context '{name}' selects the team '{selected}'; to change that, run \
                 'caprock context set {name} --team {}'",
                output::visible(team)
            );
        }
        return Ok(());
    }
    Contexts::update(|all| {
        if let Some(context) = all.contexts.get_mut(name) {
            context.team = Some(team.to_owned());
        }
        Ok(())
    })?;
    eprintln!(
        "the context '{name}' now selects it; to change that, run 'caprock context set {name} \
         --team NAME'"
    );
    Ok(())
}

async fn log_in(flags: &LoginFlags) -> anyhow::Result<LocalCertificate> {
    let name = flags.name.clone().or_else(user);
    if let Some(principal) = &flags.principal {
        let file = flags
            .secret_file
            .as_deref()
            .context("--secret-file is missing")?;
        let secret = std::fs::read_to_string(file);
        let secret = secret.with_context(|| format!("cannot read {}", file.display()))?;
        let proof = Proof::Credentials {
            principal,
            secret: secret.trim_end_matches(['\r', '\n']),
            authority: flags.authority.as_deref().unwrap_or_default(),
        };
        return join(flags, None, proof).await;
    }
    match flags.join.token().context("the join token")? {
        Some(AnyToken::Join(token)) => {
            let proof = Proof::Token(&token);
            // If the token is bound to a name, that name is used. A rejected attempt does not use
            // up the token.
            let joined = join(flags, flags.name.clone(), proof).await;
            let is_refused = matches!(
                joined
                    .as_ref()
                    .map_err(|error| error.downcast_ref::<IdentityError>()),
                Err(Some(IdentityError::Refused(_)))
            );
            match is_refused && name != flags.name {
                true => join(flags, name, proof).await,
                false => joined,
            }
        }
        Some(AnyToken::New(_)) => anyhow::bail!(
            "this token is for the first masters of a new cluster; log in with --data-dir on a \
             master's machine, or elsewhere with a token from `caprock token create --role \
             operator`"
        ),
        None => as_master(flags, name).await,
    }
}

async fn join(
    flags: &LoginFlags,
    name: Option<String>,
    proof: Proof<'_>,
) -> anyhow::Result<LocalCertificate> {
    let applicant = Applicant {
        role: Role::Operator,
        id: name,
        names: Vec::new(),
    };
    let request = Request::new()?;
    let own = until_answered(&flags.target, async |addresses| {
        Masters::join(&addresses, &applicant, proof, &request).await
    });
    Ok(own.await?)
}

/// Obtains an operator certificate with a master's identity. A user who can read a master's data
/// directory has that master's rights.
async fn as_master(flags: &LoginFlags, name: Option<String>) -> anyhow::Result<LocalCertificate> {
    let data_dir = flags
        .data_dir
        .as_deref()
        .unwrap_or(operator::MASTER.as_ref());
    let directory: CertificateDir = caprock_master::pki::directory_in(data_dir);
    let own = directory.load()?.with_context(|| {
        format!(
            "{NO_CREDENTIALS} ({} has no certificate)",
            data_dir.display()
        )
    })?;
    let tls = Tls::new(Mode::Require)?;
    tls.replace(own.material())?;
    let wanted = RenewRequest {
        operator: name.unwrap_or_else(|| "root".to_owned()),
        ..RenewRequest::default()
    };
    let own = until_answered(&flags.target, async |addresses| {
        let tls = tls.clone();
        Masters { addresses, tls }.renew(&wanted).await
    });
    Ok(own.await?)
}

fn user() -> Option<String> {
    ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()))
}

fn ms(at: std::time::SystemTime) -> i64 {
    let since = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
