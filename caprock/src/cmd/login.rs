//! `caprock login`: gets or renews a certificate for this user, or gets tokens from the provider.

pub mod expiry;
mod master;
mod provider;
mod redirect;
pub mod renewal;

use std::path::Path;
use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::{Context, anyhow, ensure};
use caprock_pki::client::{Proof, describe};
use caprock_pki::{AnyToken, Applicant, IdentityError, LocalCertificate, Masters, Request};
use caprock_proto::caprock::identity::ListTokensRequest;
use caprock_tls::Role;

use crate::cli::LoginFlags;
use crate::cmd::retry::until_answered;
use crate::connection::Connection;
use crate::contexts::Contexts;
use crate::output::{self, Format};
use crate::teams::Listing;
use crate::{block_on, operator};

const NO_CREDENTIALS: &str = "no credentials to log in with: pass a token from `caprock token \
    create --role operator` in --join-token-file, or run this on a master's machine with its \
    --data-dir";

pub fn run(flags: &LoginFlags) -> anyhow::Result<ExitCode> {
    if flags.browser || flags.device || (flags.authority.is_some() && flags.principal.is_none()) {
        return through_provider(flags, None);
    }
    if let (Some(_), Some(name)) = (&flags.master_cert, &flags.name) {
        return appoint_only(flags, name);
    }
    let has_proof = has_token_or_password(flags) || flags.data_dir.is_some() || flags.admin;
    let is_on_master = master::is_readable();
    // On a master, a name asks for a new login, which may have to make an administrator.
    if has_proof || (is_on_master && flags.name.is_some()) {
        return with_certificate(flags);
    }
    let obstacle = match renew_stored(flags) {
        Ok(own) => return report(flags, own, false),
        Err(obstacle) => obstacle,
    };
    // Without this, a revoked login would silently become a new administrator of another name.
    if is_on_master && let Some(other) = stored_name().filter(|it| *it != default_name()) {
        anyhow::bail!(
            "{obstacle:#}. To replace the login of '{}' with one from this master's directory, add \
             --name NAME",
            output::visible(&other)
        );
    }
    if is_on_master || (flags.name.is_some() && Path::new(operator::MASTER).exists()) {
        return with_certificate(flags);
    }
    ensure!(flags.name.is_none(), "{obstacle:#}");
    through_provider(flags, Some(&obstacle))
}

fn stored_name() -> Option<String> {
    let own = operator::existing_directory()?.load().ok()??;
    (own.identity.role() == Role::Operator).then(|| own.identity.id().to_owned())
}

fn default_name() -> String {
    user().unwrap_or_else(|| "root".to_owned())
}

fn has_token_or_password(flags: &LoginFlags) -> bool {
    let join = &flags.join;
    flags.principal.is_some() || join.join_token.is_some() || join.join_token_file.is_some()
}

/// Renews the stored login, or says why this command needs other credentials.
fn renew_stored(flags: &LoginFlags) -> anyhow::Result<LocalCertificate> {
    let directory = operator::existing_directory().context(NO_CREDENTIALS)?;
    let is_wanted = |own: &LocalCertificate| {
        let is_named = flags.name.as_ref().is_none_or(|it| it == own.identity.id());
        is_named && own.identity.role() == Role::Operator
    };
    let own = directory.load().ok().flatten().filter(is_wanted);
    let own = own.context(NO_CREDENTIALS)?;
    ensure!(own.is_valid(SystemTime::now()), expiry::of_invalid(&own));
    renewal::renew(&directory).map_err(|error| {
        let remedy = expiry::remedy(&own);
        anyhow!(
            "cannot renew your login: {error:#}. If the masters are up, it may have been \
             revoked. {remedy}"
        )
    })
}

/// With an external PKI, the masters issue no login. The name must have one of its own.
fn appoint_only(flags: &LoginFlags, name: &str) -> anyhow::Result<ExitCode> {
    block_on(master::appoint(flags, name))??;
    match flags.output {
        Format::Json => output::print_one(&serde_json::json!({ "name": name }))?,
        Format::Table => println!("{} is an administrator", output::visible(name)),
    }
    Ok(ExitCode::SUCCESS)
}

/// `obstacle` is why the user has got no certificate, unless the provider was asked for.
fn through_provider(
    flags: &LoginFlags,
    obstacle: Option<&anyhow::Error>,
) -> anyhow::Result<ExitCode> {
    let directory = operator::directory()?;
    let stored = block_on(Box::pin(async {
        let cluster = provider::Cluster::connect(flags, &directory).await;
        let cluster = cluster.map_err(|error| match obstacle {
            Some(obstacle) => anyhow!("{obstacle:#}. No provider can be used either: {error:#}"),
            None => error,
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
    if flags.admin {
        block_on(master::appoint(flags, own.identity.id()))??;
    }
    renewal::begin(&operator::directory()?, &own)?;
    report(flags, own, !has_token_or_password(flags) && !flags.admin)
}

/// Describes a stored certificate and its rights.
fn report(
    flags: &LoginFlags,
    own: LocalCertificate,
    expects_administrator: bool,
) -> anyhow::Result<ExitCode> {
    let directory = operator::directory()?;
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
    let name = own.identity.id().to_owned();
    if flags.admin {
        eprintln!(
            "'{name}' is an administrator, until you remove it from the setting 'administrators'"
        );
        return Ok(ExitCode::SUCCESS);
    }
    let check = || {
        operator::share_own(Some(own))?;
        if expects_administrator {
            warn_unless_administrator(flags, &name)?;
        }
        report_rights(flags, &name)
    };
    // The certificate is stored at this point, so a failed query must not fail the command.
    if let Err(error) = check() {
        eprintln!("warning: cannot check your rights: {error:#}");
    }
    Ok(ExitCode::SUCCESS)
}

/// A login from a master's data directory is meant for an administrator, but beside an ACL file the
/// masters appoint one only for `--admin`.
fn warn_unless_administrator(flags: &LoginFlags, name: &str) -> anyhow::Result<()> {
    let request = ListTokensRequest {};
    let listed = operator::ask(&flags.target, &request, |mut client, request| async move {
        client.list_tokens(request).await
    });
    match listed {
        Err(error) if matches!(error.downcast_ref(), Some(IdentityError::Refused(_))) => {
            eprintln!(
                "warning: the cluster's ACLs do not make '{name}' an administrator, so this login \
                 cannot create tokens. To make it one, repeat this command with --admin"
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
        None => master::log_in(flags, &name.unwrap_or_else(default_name)).await,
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

fn user() -> Option<String> {
    ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()))
}

fn ms(at: SystemTime) -> i64 {
    let since = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
