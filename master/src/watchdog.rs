//! A small process that runs next to the leader and notifies the other members when the leader has
//! exited, so that they need not wait for its lease to expire. Other machines cannot detect the
//! exit from a closed connection, because a firewall can also close connections while the leader
//! behind it still answers reads.
//!
//! ```text
//!   leader ── its death: SIGHUP, then a closed pipe ──► watchdog ── resignation ──► followers
//! ```

use std::io::{BufRead, IsTerminal};
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use caprock_master_state::machine::RegistryStore;
use caprock_process::parent::Parent;
use caprock_raft_store::Resignation;
use caprock_tls::{Material, OwnCertificate, Tls};
use rustls::pki_types::PrivateKeyDer;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// The argument that starts the binary as a watchdog.
pub const ARGUMENT: &str = "watchdog";
/// How often a leader checks whether members or certificates have changed.
const REFRESH: Duration = Duration::from_secs(1);
/// How long to wait for proof of the leader's exit after a sign of it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const EXIT_POLL: Duration = Duration::from_micros(500);
const NOT_BY_HAND: &str = "the watchdog is started by a master and cannot be run by hand";

/// The input of a watchdog, sent as one line on its pipe. The last line is used.
#[derive(PartialEq, Serialize, Deserialize)]
struct Instructions {
    pid: u32,
    resignation: Resignation,
    tls: Credentials,
    /// The IP addresses of the members, because a lookup can take longer than the lease.
    #[serde(default)]
    names: caprock_resolver::Snapshot,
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
        let members = store.status().members;
        Some(Instructions {
            resignation: store.resignation()?,
            pid: std::process::id(),
            tls: Credentials::of(tls),
            names: caprock_resolver::snapshot(members.iter().map(|it| it.address.as_str())),
        })
    };
    if orders().is_none() {
        return Ok(());
    }
    let mut command = Command::new(program);
    command
        .arg0("caprock")
        .arg(ARGUMENT)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        // A signal to the leader's process group must not kill the watchdog.
        .process_group(0)
        .kill_on_drop(true);
    let (mut child, _parent) = spawn_from_idle_thread(command)
        .await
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

/// Starts a process from a thread of its own, which sleeps until the returned sender is dropped.
///
/// The watchdog is signalled when its parent thread has exited. The last thread to exit first frees
/// the memory of the process, and the scheduler tends to run a busy thread last.
async fn spawn_from_idle_thread(
    mut command: Command,
) -> anyhow::Result<(Child, oneshot::Sender<()>)> {
    let (runtime, (spawned, child)) = (Handle::current(), oneshot::channel());
    let (keep, released) = oneshot::channel();
    let thread = std::thread::Builder::new().name("watchdog-parent".to_owned());
    thread.spawn(move || {
        let _entered = runtime.enter();
        if spawned.send(command.spawn()).is_ok() {
            // Nothing is ever sent, so this returns an error when the sender is dropped.
            let _dropped = released.blocking_recv();
        }
    })?;
    Ok((child.await??, keep))
}

/// Runs the watchdog process, which waits for its parent to exit and resigns on its behalf.
///
/// # Errors
/// Fails if the input is invalid, or a follower could not be notified.
pub fn run() -> anyhow::Result<()> {
    anyhow::ensure!(!std::io::stdin().is_terminal(), NOT_BY_HAND);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let Some(orders) = runtime.block_on(wait_for_exit())? else {
        return Ok(());
    };
    caprock_resolver::restore(orders.names);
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

/// Returns the last instructions once the leader has exited, or `None` if it has closed the pipe
/// and keeps running.
async fn wait_for_exit() -> anyhow::Result<Option<Instructions>> {
    // When the master exits, systemd sends these signals to the remaining processes of its unit.
    // They must not end the watchdog, which exits as soon as it has notified the followers.
    let _ignored = signal(SignalKind::terminate())?;
    let mut hangups = signal(SignalKind::hangup())?;
    // Without `/proc`, the exit is detected only when the leader's memory has been freed.
    let parent = Parent::watch().ok();
    let (lines, mut last_line) = watch::channel(Vec::new());
    let (closing, mut closed) = oneshot::channel();
    std::thread::spawn(move || closing.send(read_lines(std::io::stdin().lock(), &lines)));
    if last_line.changed().await.is_err() {
        return Ok(closed.await?.map(|()| None)?);
    }
    let orders =
        || serde_json::from_slice::<Instructions>(&last_line.borrow()).context(NOT_BY_HAND);
    let pid = orders()?.pid;
    loop {
        let is_closed = tokio::select! {
            read = &mut closed => read?.map(|()| true)?,
            _ = hangups.recv() => false,
        };
        // Neither event proves anything: a running master can close the pipe or end a thread.
        if holds_soon(|| parent.as_ref().is_some_and(Parent::is_exiting) || parent_id() != pid) {
            return orders().map(Some);
        }
        if is_closed {
            return Ok(None);
        }
    }
}

fn holds_soon(condition: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !condition() {
        if begun.elapsed() > EXIT_TIMEOUT {
            return false;
        }
        std::thread::sleep(EXIT_POLL);
    }
    true
}

/// Publishes only complete lines, because a leader may die in the middle of a write.
fn read_lines(mut input: impl BufRead, last: &watch::Sender<Vec<u8>>) -> std::io::Result<()> {
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Ok(());
        }
        last.send_replace(line);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn parent_thread_lives_until_it_is_released() {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=KILL", "cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut child, parent) = spawn_from_idle_thread(command).await.unwrap();
        let (mut input, mut output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        input.write_u8(7).await.unwrap();
        assert_eq!(output.read_u8().await.unwrap(), 7);
        drop(parent);
        let exit = tokio::time::timeout(Duration::from_secs(60), child.wait()).await;
        assert_eq!(exit.unwrap().unwrap().signal(), Some(9));
    }

    #[test]
    fn incomplete_last_line_is_ignored() {
        let last = |input: &str| {
            let line = watch::Sender::default();
            read_lines(input.as_bytes(), &line).unwrap();
            line.send_replace(Vec::new())
        };
        assert_eq!(last("old\nnew\n"), b"new\n");
        assert_eq!(last("old\nne"), b"old\n");
        assert_eq!(last("ol"), b"");
    }
}
