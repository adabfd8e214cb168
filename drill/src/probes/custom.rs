//! The user's own probe: a shell command or a URL.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caprock_findings::drill::Probe;
use caprock_model::DurationMs;
use reqwest::{Client, Url, redirect};

use super::Attempt;
use crate::child::{Leftovers, run_to_end};
use crate::context::Context;

/// A connection to a dead machine must not hide that another one has taken over.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What `--probe` names.
#[derive(Debug)]
pub enum Custom {
    Command(String),
    Url(Client, Url),
}

impl Custom {
    pub fn new(text: &str) -> Result<Self> {
        if !text.starts_with("http://") && !text.starts_with("https://") {
            return Ok(Self::Command(text.to_owned()));
        }
        let url = Url::parse(text).context("invalid URL in --probe")?;
        // The client uses the process-wide crypto provider. Installing it again has no effect.
        let _ = caprock_tls::provider().install_default();
        // Each attempt connects again, as a new user would.
        let mut client = Client::builder()
            .pool_max_idle_per_host(0)
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(redirect::Policy::none());
        if url.scheme() == "http" {
            // The machine may have no CA certificates.
            client = client.tls_certs_only([]);
        }
        Ok(Self::Url(client.build()?, url))
    }

    /// Returns the command, or the URL without its password.
    pub fn describe(&self) -> String {
        match self {
            Self::Command(script) => script.clone(),
            Self::Url(_, url) => {
                let mut shown = url.clone();
                let hidden = shown.set_password(url.password().map(|_| "***"));
                hidden.expect("an HTTP URL has a host");
                shown.to_string()
            }
        }
    }

    /// Runs the probe once. If it fails from the start, it can tell nothing about a fault.
    pub async fn attempt(&self, cx: &Context) -> Result<Attempt> {
        // An attempt that hangs at a dead machine leaves time for another.
        let result = self.run(cx.settings.max_gap / 2).await;
        if let Err(error) = &result
            && !cx.record.borrow_mut().probe(Probe::Custom).has_succeeded()
        {
            cx.give_up(format!("--probe fails without a fault: {error:#}"));
        }
        result.map(|()| Attempt::Succeeded)
    }

    async fn run(&self, limit: Duration) -> Result<()> {
        match self {
            Self::Command(script) => {
                let mut command = Command::new("sh");
                command.args(["-c", script]);
                let (status, output) = run_to_end(&mut command, Leftovers::Killed, limit).await?;
                let status = status.with_context(|| {
                    format!(
                        "it took longer than {}, half of --max-gap",
                        DurationMs::from(limit)
                    )
                })?;
                let last = output.lines().rfind(|it| !it.trim().is_empty());
                let last = last.map(|it| format!(": {it}")).unwrap_or_default();
                ensure!(status.success(), "it failed with {status}{last}");
            }
            Self::Url(client, url) => {
                let response = client.get(url.clone()).timeout(limit).send().await;
                let checked = response.and_then(reqwest::Response::error_for_status);
                checked.map_err(reqwest::Error::without_url)?;
            }
        }
        Ok(())
    }
}
