//! Logs in through the cluster's OpenID Connect provider. The masters talk to the provider; this
//! command only leads the user there, and stores the tokens.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use caprock_client::{AccessProblem, ClientError, Operator};
use caprock_login::api::{LoginProgress, LoginStatus, LoginStep, LoginTokens};
use caprock_pki::CertificateDir;
use caprock_tls::{Material, Tls};
use rustls::pki_types::CertificateDer;

use super::redirect::{Browsers, Listener, Visit};
use crate::bearer::stored::{Stored, step};
use crate::cli::LoginFlags;
use crate::cmd::retry::until_answered;
use crate::cmd::{lookup, ui};
use crate::connection::Connection;
use crate::{operator, output};

const NO_PROVIDER: &str = "the masters have no login provider (--oidc)";
const UNEXPECTED: &str = "the master's answer does not fit this step of the login";
const BROWSER_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// A cluster that has a provider.
pub struct Cluster {
    masters: Operator,
    tls: Tls,
    redirect_port: u16,
}

/// A visit to the provider, and what is needed when the browser returns.
struct Redirect {
    url: String,
    state: String,
    verifier: String,
    redirect_uri: String,
}

impl Cluster {
    /// Sets up the trust of this process, and asks the masters how to log in.
    pub async fn connect(flags: &LoginFlags, directory: &CertificateDir) -> anyhow::Result<Self> {
        let tls = operator::tls(None)?;
        tls.replace(Material {
            authorities: authorities(flags, directory).await?,
            ..Material::default()
        })?;
        let shared = caprock_client::tls::share(tls.clone());
        shared.map_err(|_| anyhow::anyhow!("the clients have certificates already"))?;
        let once = Operator::new(flags.target.masters.clone(), Duration::ZERO);
        let is_about_trust = |error: &ClientError| {
            let problems = [AccessProblem::TlsRequired, AccessProblem::Certificate];
            error
                .access_problem()
                .is_some_and(|it| problems.contains(&it))
        };
        let status: LoginStatus = match once.get_path("/login").await {
            Ok(body) => serde_json::from_slice(&body)?,
            Err(ClientError::Status { status: 404, .. }) => bail!(NO_PROVIDER),
            Err(error) if is_about_trust(&error) => bail!(
                "cannot verify the masters: pass their CA with --ca-file, or with --authority its \
                 fingerprint from `caprock cert list --authorities` ({error})"
            ),
            Err(error) => return Err(error.into()),
        };
        ensure!(status.has_provider, NO_PROVIDER);
        Ok(Self {
            masters: lookup::operator(&flags.target),
            tls,
            redirect_port: status.redirect_port,
        })
    }

    pub async fn log_in(&self, flags: &LoginFlags, to: &CertificateDir) -> anyhow::Result<Stored> {
        // A certificate is how an administrator gets in while the provider is down.
        let certificate = to.load()?;
        ensure!(
            !(certificate.as_ref()).is_some_and(|it| it.is_valid(SystemTime::now())),
            "commands would go on using your certificate: log in with another --context or \
             --identity, or run `caprock logout`, or delete {}",
            to.identity().display()
        );
        let trusted = self.tls.material().authorities;
        if trusted.is_empty() && !Connection::current().requires_tls {
            eprintln!("warning: the connection to the masters is not encrypted");
        }
        let tokens = match flags.browser || (!flags.device && ui::browser().is_some()) {
            true => self.in_browser().await?,
            false => self.on_another_device().await?,
        };
        let stored = Stored::new(tokens, &trusted);
        stored.store(to.path())?;
        if certificate.is_some() {
            std::fs::remove_file(to.identity()).context("cannot delete the expired certificate")?;
        }
        Ok(stored)
    }

    async fn in_browser(&self) -> anyhow::Result<LoginTokens> {
        let listener = Listener::bind(self.redirect_port)?;
        let uri = listener.uri.clone();
        let login = async |mut browsers: Browsers| {
            let first = self.redirect(&uri, false).await?;
            eprintln!("Log in with a browser on this machine, or use --device:");
            eprintln!("  {}", output::visible(&first.url));
            tokio::spawn(ui::open_browser(first.url.clone()));
            let (tokens, visit) = self.redeem(first, &mut browsers).await?;
            if !tokens.needs_consent {
                return Ok(tokens);
            }
            eprintln!("To stay logged in, give your consent in the browser.");
            let with_consent = async {
                let second = self.redirect(&uri, true).await?;
                visit.send_to(&second.url)?;
                self.redeem(second, &mut browsers).await
            };
            Ok(match Box::pin(with_consent).await {
                Ok((lasting, _)) => lasting,
                Err(error) => {
                    eprintln!("warning: {error:#}");
                    tokens
                }
            })
        };
        Box::pin(listener.serve(login)).await
    }

    async fn redirect(&self, redirect_uri: &str, consent: bool) -> anyhow::Result<Redirect> {
        let start = LoginStep::Browser {
            redirect_uri: redirect_uri.to_owned(),
            consent: Some(consent),
        };
        let LoginProgress::Redirect {
            url,
            state,
            verifier,
        } = step(&self.masters, &start).await?
        else {
            bail!(UNEXPECTED);
        };
        // The desktop would open any other kind of URL with some other program.
        ensure!(
            url.starts_with("https://") || url.starts_with("http://"),
            UNEXPECTED
        );
        Ok(Redirect {
            url,
            state,
            verifier,
            redirect_uri: redirect_uri.to_owned(),
        })
    }

    /// Waits for the browser, and exchanges its code.
    async fn redeem(
        &self,
        sent: Redirect,
        browsers: &mut Browsers,
    ) -> anyhow::Result<(LoginTokens, Visit)> {
        let visit = tokio::time::timeout(BROWSER_TIMEOUT, browsers.next(&sent.state)).await;
        let visit = visit.context("no browser has returned in 10 minutes: log in again")??;
        let redeem = LoginStep::Code {
            redirect_uri: sent.redirect_uri,
            code: visit.code()?,
            verifier: sent.verifier,
        };
        match step(&self.masters, &redeem).await? {
            LoginProgress::Done(tokens) => Ok((tokens, visit)),
            _ => bail!(UNEXPECTED),
        }
    }

    async fn on_another_device(&self) -> anyhow::Result<LoginTokens> {
        let started = step(&self.masters, &LoginStep::Device).await;
        let LoginProgress::Confirm {
            url,
            user_code,
            device,
            interval_seconds,
            expires_in_seconds,
        } = started.context("cannot log in without a browser; try --browser")?
        else {
            bail!(UNEXPECTED);
        };
        let (url, user_code) = (output::visible(&url), output::visible(&user_code));
        eprintln!("Open this page on any device, and confirm the code {user_code}:\n  {url}");
        let (poll, since) = (LoginStep::Poll { device }, Instant::now());
        let mut seconds = interval_seconds.max(1);
        while since.elapsed().as_secs() < expires_in_seconds {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            match step(&self.masters, &poll).await? {
                LoginProgress::Done(tokens) => return Ok(tokens),
                LoginProgress::Wait { slower_by_seconds } => {
                    seconds = seconds.saturating_add(slower_by_seconds);
                }
                _ => bail!(UNEXPECTED),
            }
        }
        bail!("the code has expired: log in again")
    }
}

/// Returns the CA that `--authority` names, or else those of the previous login.
async fn authorities(
    flags: &LoginFlags,
    directory: &CertificateDir,
) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    if let Some(fingerprint) = &flags.authority {
        let fetch = async |at: Vec<String>| caprock_pki::client::authority(&at, fingerprint).await;
        return Ok(vec![until_answered(&flags.target, fetch).await?]);
    }
    match Stored::load(directory.path())?.filter(Stored::is_for_these_masters) {
        Some(previous) => previous.authorities(),
        None => Ok(directory
            .load()?
            .map(|it| it.authorities)
            .unwrap_or_default()),
    }
}
