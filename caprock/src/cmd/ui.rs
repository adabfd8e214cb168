//! `caprock ui`: serves the web console on the loopback interface and relays its requests to the
//! masters with the operator's credentials.
//!
//! ```text
//!   browser ── HTTP, session token ──► relay ── TLS, certificate or password ──► any master
//! ```

mod login;
mod relay;
mod upstream;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use caprock_http::cors::Cors;
use caprock_http::server;
use caprock_tls::{Mode, Tls};

use super::lookup;
use crate::cli::UiFlags;
use crate::{block_on, output, stop};
use login::Session;
use relay::Relay;
use upstream::Upstream;

/// How long open requests may take when the command exits.
const DRAIN: Duration = Duration::from_millis(200);

pub fn run(flags: &UiFlags) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(serve(flags)))??;
    Ok(ExitCode::SUCCESS)
}

async fn serve(flags: &UiFlags) -> anyhow::Result<()> {
    // Check the address and the login first, because they are easier to fix here than in the
    // browser. This needs no leader.
    let operator = lookup::operator(&flags.target);
    operator.get_path("/console/members").await?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, flags.port.unwrap_or(0)));
    let listener = server::bind(address)
        .with_context(|| format!("cannot listen on {address}; choose another --port"))?;
    let session = Session::new(listener.local_addr()?);
    let link = session.link();
    eprintln!("Open the console with this link, which works once. Ctrl-C ends the session.");
    match flags.output {
        output::Format::Json => output::print_one(&serde_json::json!({"url": link}))?,
        output::Format::Table => output::write_out(format!("{link}\n").as_bytes())?,
    }
    if !flags.no_open {
        tokio::spawn(open_browser(link));
    }
    let upstream = Arc::new(Upstream::new(flags.target.masters.clone()));
    tokio::spawn(Arc::clone(&upstream).follow_ready_master());
    let signal = stop::stop_signal()?;
    let stopping = async {
        if tokio::time::timeout(flags.ttl, signal).await.is_err() {
            eprintln!("The session has expired (--ttl).");
        }
    };
    let (relay, tls) = (Relay::new(session, upstream), Tls::new(Mode::Off)?);
    server::serve(listener, relay, tls, Cors::default(), stopping, DRAIN).await;
    Ok(())
}

/// Returns `$BROWSER`, or the desktop's browser if there is a desktop.
pub fn browser() -> Option<std::ffi::OsString> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let desktop = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY"));
    variable("BROWSER").or_else(|| desktop.map(|_| "xdg-open".into()))
}

/// Starts the browser, if there is one.
pub async fn open_browser(link: String) {
    let Some(program) = browser() else {
        return;
    };
    let mut command = tokio::process::Command::new(&program);
    // In its own process group, the browser survives Ctrl-C.
    command.arg(link).process_group(0).stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let cause = match command.status().await {
        Ok(status) if status.success() => return,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    let program = program.to_string_lossy();
    eprintln!("caprock: cannot start {program} ({cause}); open the link yourself");
}
