//! The token that a command sends instead of a password or a certificate: that of a pipeline, from
//! the environment, that of `caprock login`, or that of the task in which the command runs. It is
//! replaced while the command runs.

pub mod stored;

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_client::Operator;
use caprock_client::credentials::share_token;
use caprock_login::api::LoginStatus;
use caprock_login::now;
use caprock_model::DurationMs;
use rustls::pki_types::CertificateDer;
use tokio::process::Command;

use crate::connection::Connection;
use crate::{block_on, in_task, operator};
use stored::Stored;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

static SOURCE: OnceLock<Source> = OnceLock::new();
static FIRST: OnceLock<Token> = OnceLock::new();

/// Where the token comes from. There are no flags, because other users can read the arguments of a
/// process.
enum Source {
    Variable(String),
    File(PathBuf),
    Command(String),
    Login(PathBuf, Box<Stored>),
    Task(in_task::Tokens),
}

#[derive(Clone)]
pub struct Token {
    pub text: String,
    /// When the masters stop accepting it, in seconds since the Unix epoch.
    pub expires_at: Option<u64>,
    /// When to ask the source again, in seconds since the Unix epoch.
    replace_at: u64,
}

/// Decides whether this command uses a token. A password wins over one from the environment, and a
/// certificate also wins over a login. The token of a task comes last.
pub fn choose(has_certificate: bool) -> anyhow::Result<()> {
    let Connection { login, masters, .. } = Connection::current();
    if login.principal.is_some() {
        return Ok(());
    }
    let mut source = (variable("CAPROCK_TOKEN").map(Source::Variable))
        .or_else(|| variable("CAPROCK_TOKEN_FILE").map(|path| Source::File(path.into())))
        .or_else(|| variable("CAPROCK_TOKEN_COMMAND").map(Source::Command));
    let may_use_login = !has_certificate && login.client_cert.is_none();
    if let Some(directory) = operator::existing_directory().filter(|_| may_use_login)
        && source.is_none()
    {
        let stored = Stored::load(directory.path())?.filter(Stored::is_for_these_masters);
        source = stored.map(|it| Source::Login(directory.path().to_owned(), Box::new(it)));
    }
    let of_task = || in_task::Tokens::for_masters(masters).filter(|_| may_use_login);
    if let Some(source) = source.or_else(|| of_task().map(Source::Task)) {
        SOURCE.get_or_init(|| source);
    }
    Ok(())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the names of the environment variables that supply a token.
pub fn variables_in_use() -> impl Iterator<Item = &'static str> {
    let names = [
        "CAPROCK_TOKEN",
        "CAPROCK_TOKEN_FILE",
        "CAPROCK_TOKEN_COMMAND",
    ];
    names.into_iter().filter(|name| variable(name).is_some())
}

pub fn is_used() -> bool {
    SOURCE.get().is_some()
}

/// Returns whether the token is from `caprock login`.
pub fn is_of_login() -> bool {
    matches!(SOURCE.get(), Some(Source::Login(..)))
}

/// Returns whether the token is that of the task in which this command runs.
pub fn is_of_task() -> bool {
    matches!(SOURCE.get(), Some(Source::Task(_)))
}

/// Returns the token with which this command has started.
pub fn first() -> Option<&'static Token> {
    FIRST.get()
}

/// Returns the CAs that were trusted at the login, or those of the task.
pub fn authorities() -> anyhow::Result<Vec<CertificateDer<'static>>> {
    match SOURCE.get() {
        Some(Source::Login(_, stored)) => stored.authorities(),
        Some(Source::Task(tokens)) => tokens.authorities(),
        _ => Ok(Vec::new()),
    }
}

/// Gives the token to all clients, keeps it current, and returns its principal.
pub fn share() -> anyhow::Result<Option<String>> {
    let Some(source) = SOURCE.get() else {
        return Ok(None);
    };
    let token = source.read()?;
    let token = FIRST.get_or_init(|| token);
    share_token(&token.text)?;
    let renewer = std::thread::Builder::new().name("token".to_owned());
    renewer.spawn(move || keep_current(source, token.clone()))?;
    if let Source::Login(_, stored) = source {
        return Ok(Some(stored.principal.clone()));
    }
    // The command's own request reports a cluster that does not answer.
    let status = block_on(masters()?.get_path("/login"))?.ok();
    let status = status.and_then(|body| serde_json::from_slice::<LoginStatus>(&body).ok());
    Ok(status.and_then(|status| status.principal))
}

fn keep_current(source: &Source, mut current: Token) {
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        if now() >= current.replace_at
            && let Err(error) = replace(source, &mut current)
        {
            eprintln!("warning: cannot replace the token: {error:#}");
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

fn replace(source: &Source, current: &mut Token) -> anyhow::Result<()> {
    let token = source.read()?;
    share_token(&token.text)?;
    // Open streams end with their token, unless the masters see a newer one.
    if token.text != current.text && !is_of_login() {
        let masters = masters()?;
        block_on(masters.send_json(http::Method::PUT, "/login", String::new()))??;
    }
    *current = token;
    Ok(())
}

/// Returns a client that tries each master once.
fn masters() -> anyhow::Result<Operator> {
    let masters = Connection::current().target()?;
    Ok(Operator::new(masters, Duration::ZERO))
}

impl Source {
    fn read(&self) -> anyhow::Result<Token> {
        let (text, replace_at) = match self {
            Self::Variable(text) => (text.clone(), u64::MAX),
            Self::File(path) => {
                let text = caprock_process::source::read_file(path);
                (text.context("cannot read CAPROCK_TOKEN_FILE")?, 0)
            }
            Self::Command(command) => {
                let text = block_on(output_of(command, COMMAND_TIMEOUT))?;
                let text = text.context("cannot run CAPROCK_TOKEN_COMMAND")?;
                let expires =
                    expiry_of(&text).context("CAPROCK_TOKEN_COMMAND did not print a JWT")?;
                (text, now() + expires.saturating_sub(now()) / 2)
            }
            Self::Login(directory, first) => {
                let stored = first.current(directory, &masters()?)?;
                return Ok(Token {
                    text: stored.token,
                    expires_at: Some(stored.expires_at),
                    replace_at: stored.refresh_at,
                });
            }
            Self::Task(tokens) => (tokens.read()?, 0),
        };
        Ok(Token {
            expires_at: expiry_of(&text),
            text: text.trim().to_owned(),
            replace_at,
        })
    }
}

fn expiry_of(token: &str) -> Option<u64> {
    caprock_auth::jwt::unverified::<serde_json::Value>(token.trim())?["exp"].as_u64()
}

async fn output_of(command: &str, limit: Duration) -> anyhow::Result<String> {
    let shell = Command::new("sh")
        .args(["-c", command])
        .env_remove("CAPROCK_TOKEN_COMMAND")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = tokio::time::timeout(limit, shell.wait_with_output()).await;
    let output = output
        .ok()
        .with_context(|| format!("it did not finish within {}", DurationMs::from(limit)))??;
    ensure!(output.status.success(), "it failed with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn token_command_prints_a_token_or_is_stopped() {
        assert_eq!(output_of("echo a", COMMAND_TIMEOUT).await.unwrap(), "a\n");
        let hung = output_of("exec sleep 600", Duration::from_millis(50)).await;
        assert_eq!(
            hung.unwrap_err().to_string(),
            "it did not finish within 50ms"
        );
    }
}
