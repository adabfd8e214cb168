//! A small process that runs next to the leader and notifies the other members when the leader has
//! exited, so that they need not wait for its lease to expire. Other machines cannot detect the
//! exit from a closed connection, because a firewall can also close connections while the leader
//! behind it still answers reads.
//!
//! ```text
//!   leader ── a pipe, which closes when it dies ──► watchdog ── resignation ──► followers
//! ```

use std::io::{BufRead, IsTerminal};
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use caprock_raft_store::Resignation;
use caprock_tls::{Material, OwnCertificate, Tls};
use rustls::pki_types::PrivateKeyDer;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::machine::RegistryStore;

/// The argument that starts the binary as a watchdog.
pub const ARGUMENT: &str = "watchdog";
/// How often a leader checks whether members or certificates have changed.
const REFRESH: Duration = Duration::from_secs(1);
/// How long to wait to be reparented. The kernel closes a process's files shortly before it
/// reparents its children.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const EXIT_POLL: Duration = Duration::from_micros(500);
const NOT_BY_HAND: &str = "the watchdog is started by a master and cannot be run by hand";

/// The input of a watchdog, sent as one line on its pipe. The last line is used.
#[derive(PartialEq, Serialize, Deserialize)]
struct Instructions {
    pid: u32,
    resignation: Resignation,
    tls: Credentials,
}

/// The leader's TLS credentials.
#[derive(PartialEq, Serialize, Deserialize)]
struct Credentials {
    mode: String,
    chain_and_key: Option<(Vec<Vec<u8>>, Vec<u8>)>,
    authorities: Vec<Vec<u8>>,
    roles: String,
}

impl Credentials {
    fn of(tls: &Tls) -> Self {
        let material = tls.material();
        let own = |own: OwnCertificate| {
            let chain = own.chain.iter().map(|der| der.to_vec()).collect();
            (chain, own.key.secret_der().to_vec())
        };
        Self {
            mode: tls.mode().to_string(),
            chain_and_key: material.own.map(own),
            authorities: material.authorities.iter().map(|it| it.to_vec()).collect(),
            roles: material.roles.to_string(),
        }
    }

    fn into_tls(self) -> anyhow::Result<Tls> {
        let own = |(chain, key): (Vec<Vec<u8>>, Vec<u8>)| {
            anyhow::Ok(OwnCertificate {
                chain: chain.into_iter().map(Into::into).collect(),
                key: PrivateKeyDer::try_from(key).map_err(anyhow::Error::msg)?,
            })
        };
        let tls = Tls::new(self.mode.parse().map_err(anyhow::Error::msg)?)?;
        tls.replace(Material {
            own: self.chain_and_key.map(own).transpose()?,
            authorities: self.authorities.into_iter().map(Into::into).collect(),
            roles: self.roles.parse().map_err(anyhow::Error::msg)?,
            ..Material::default()
        })?;
        Ok(tls)
    }
}

/// Runs a watchdog whenever this member is the leader and has followers, if a watchdog binary is
/// configured.
pub(crate) async fn keep(program: Option<PathBuf>, store: RegistryStore, tls: Tls) {
    let Some(program) = program else { return };
    let mut leadership = store.leadership();
    let mut has_warned = false;
    loop {
        if let Err(error) = keep_one(&program, &store, &tls).await
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "no watchdog is running; a failover would wait for this leader's lease"
            );
        }
        // A single member can gain followers without a change of leadership.
        if let Ok(Err(_)) = tokio::time::timeout(REFRESH, leadership.changed()).await {
            return;
        }
    }
}

/// Runs one watchdog until this member is no longer the leader.
async fn keep_one(program: &Path, store: &RegistryStore, tls: &Tls) -> anyhow::Result<()> {
    let orders = || {
        Some(Instructions {
            resignation: store.resignation()?,
            pid: std::process::id(),
            tls: Credentials::of(tls),
        })
    };
    if orders().is_none() {
        return Ok(());
    }
    let mut child = Command::new(program)
        .arg0("caprock")
        .arg(ARGUMENT)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        // A signal to the leader's process group must not kill the watchdog.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let mut pipe = child.stdin.take().context("the watchdog has no stdin")?;
    let mut leadership = store.leadership();
    let mut given = None;
    while let now @ Some(_) = orders() {
        if now != given {
            let line = serde_json::to_string(&now)? + "\n";
            pipe.write_all(line.as_bytes()).await?;
            tracing::debug!(pid = child.id(), "watchdog configured");
            given = now;
        }
        tokio::select! {
            ended = child.wait() => bail!("the watchdog exited ({})", ended?),
            _ = tokio::time::timeout(REFRESH, leadership.changed()) => {}
        }
    }
    Ok(())
}

/// Runs the watchdog process, which waits for its parent to exit and resigns on its behalf.
///
/// # Errors
/// Fails if the input is invalid, or a follower could not be notified.
pub fn run() -> anyhow::Result<()> {
    let input = std::io::stdin().lock();
    anyhow::ensure!(!input.is_terminal(), NOT_BY_HAND);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    // When the master exits, systemd sends these signals to the remaining processes of its unit.
    // The watchdog ignores them: it exits by itself as soon as it has notified the followers.
    let _ignored = runtime.block_on(async {
        std::io::Result::Ok((
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ))
    })?;
    let Some(line) = last_whole_line(input)? else {
        return Ok(());
    };
    let orders: Instructions = serde_json::from_slice(&line).context(NOT_BY_HAND)?;
    // A closed pipe alone proves nothing, because a running master may have closed it.
    let closed_at = Instant::now();
    while parent_id() == orders.pid {
        if closed_at.elapsed() > EXIT_TIMEOUT {
            return Ok(());
        }
        std::thread::sleep(EXIT_POLL);
    }
    let tls = orders.tls.into_tls()?;
    let failures = runtime.block_on(orders.resignation.deliver(Some(&tls), None));
    let failures = failures.iter();
    let failures = failures.map(|(id, error)| format!("member {id}: {}", error.root_cause()));
    match failures.collect::<Vec<_>>().join("; ") {
        failures if failures.is_empty() => Ok(()),
        failures => Err(anyhow!(
            "the leader has exited, but its watchdog could not notify {failures}"
        )),
    }
}

/// Returns the last complete line, because a leader may die in the middle of a write.
fn last_whole_line(mut input: impl BufRead) -> std::io::Result<Option<Vec<u8>>> {
    let mut last = None;
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Ok(last);
        }
        last = Some(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_last_line_is_ignored() {
        let last = |input: &str| last_whole_line(input.as_bytes()).unwrap();
        assert_eq!(last("old\nnew\n").unwrap(), b"new\n");
        assert_eq!(last("old\nne").unwrap(), b"old\n");
        assert_eq!(last("ol"), None);
    }
}
