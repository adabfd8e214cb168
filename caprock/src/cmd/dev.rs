//! `caprock dev`: a local cluster, with each member in its own process.

mod agents;
mod chaos;

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use caprock_client::{Masters, Operator};
use caprock_local_cluster::{
    Certificates, Launcher, Process, Signal, Spec, active_agents, loopback, wait_for,
};
use caprock_model::shell;
use caprock_tls::Role;
use indicatif::ProgressBar;
use tokio::signal::unix::{SignalKind, signal};

use super::version::{IS_OPTIMIZED, NOT_OPTIMIZED};
use crate::cli::DevFlags;
use crate::{block_on, operator};

/// How long a cluster may take to come up on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(200);

/// A member of the cluster, and where it listens.
struct Member {
    address: SocketAddr,
    process: Process,
}

pub fn run(flags: &DevFlags) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        flags.masters % 2 == 1,
        "--masters must be 1, 3 or 5, to have a majority"
    );
    anyhow::ensure!(
        !flags.test.chaos || flags.masters > 1,
        "--chaos needs --masters 3 or 5, so that one can fail"
    );
    // Keep this until the end, because dropping it removes the directory.
    let temporary;
    let dir = match &flags.data_dir {
        Some(dir) => dir.as_path(),
        None => {
            temporary = tempfile::Builder::new().prefix("caprock-dev-").tempdir()?;
            temporary.path()
        }
    };
    std::fs::create_dir_all(dir)
        .with_context(|| format!("cannot create the data directory {}", dir.display()))?;
    block_on(serve(flags, dir))?
}

async fn serve(flags: &DevFlags, dir: &Path) -> anyhow::Result<ExitCode> {
    check_masters(flags.masters, dir)?;
    let addresses = (0..flags.masters).map(|index| address(flags, index * 100));
    let addresses = addresses.collect::<anyhow::Result<Vec<_>>>()?;
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let list = list.join(",");
    let certificates = flags.tls.then(|| Certificates::new(dir, &addresses));
    let certificates = certificates.as_ref();
    let plan = plan(flags, dir, &addresses, &list, certificates)?;
    certificates.map_or(Ok(()), Certificates::form)?;
    if !IS_OPTIMIZED {
        eprintln!("warning: {NOT_OPTIMIZED}");
    }
    let mut members = Vec::new();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let hangup = crate::stop::hangup_signal()?;
    let (masters, agents) = plan.split_at(usize::from(flags.masters));
    start_all(masters, &mut members)?;
    let up = async {
        if let Some(certificates) = certificates {
            certificates.invite(Role::Agent, agents.len()).await?;
            operator::share_own(certificates.of_first_master().load()?)?;
        }
        start_all(agents, &mut members)?;
        wait_until_up(&list, agents.len(), &mut members).await?;
        if !flags.test.chaos {
            describe(&list, &members, dir, certificates);
            watch(&mut members).await;
        }
        anyhow::Ok(())
    };
    let started = tokio::select! {
        result = up => Some(result),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        () = hangup => None,
    };
    let result = match started {
        // A drill handles the signals itself, because it still has to report.
        Some(Ok(())) => {
            let masters = &mut members[..masters.len()];
            Box::pin(chaos::run(&flags.test, &list, masters, certificates)).await
        }
        Some(Err(error)) => Err(error),
        None if flags.test.chaos => Err(anyhow::anyhow!("interrupted before the first fault")),
        None => Ok(ExitCode::SUCCESS),
    };
    stop(&mut members).await;
    result
}

fn address(flags: &DevFlags, offset: u16) -> anyhow::Result<SocketAddr> {
    let port = flags.port.checked_add(offset);
    Ok(loopback(port.context("--port is too high")?))
}

/// Checks that the number of masters matches the cluster in this directory.
fn check_masters(masters: u16, dir: &Path) -> anyhow::Result<()> {
    let has_data = |id: &u16| {
        let data = std::fs::read_dir(dir.join(format!("master-{id}")));
        data.is_ok_and(|mut entries| entries.next().is_some())
    };
    let stored = (1..=u16::MAX).take_while(has_data).count();
    anyhow::ensure!(
        stored == 0 || stored == usize::from(masters),
        "the cluster in {} has {stored} masters: start it with --masters {stored}, or choose \
         another --data-dir",
        dir.display()
    );
    Ok(())
}

/// Builds the command lines of all members, and detects ports in use before anything starts.
fn plan(
    flags: &DevFlags,
    dir: &Path,
    masters: &[SocketAddr],
    list: &str,
    certificates: Option<&Certificates>,
) -> anyhow::Result<Vec<(SocketAddr, Spec)>> {
    let launcher = Launcher::new(std::env::current_exe()?, dir);
    let own = rustix::process::geteuid().as_raw();
    let owners = owners(own, std::env::var("SUDO_UID").ok().as_deref());
    let tls_flags = |role| match certificates {
        Some(certificates) => vec!["--tls=require".to_owned(), certificates.join_flag(role)],
        None => vec![format!("--open-to-users={owners}")],
    };
    let mut plan = Vec::new();
    for (address, master) in masters.iter().zip(launcher.masters(masters, masters)) {
        plan.push((*address, master.args(tls_flags(Role::Master))));
    }
    for number in 1..=flags.agents {
        let address = address(flags, number)?;
        let can_limit = caprock_agent::can_limit_containers();
        let agent = launcher
            .agent(&format!("agent-{number}"), address, list)
            .args(agents::flags(dir, number, flags.agents)?)
            .args(can_limit.then_some("--isolation=cgroups/cpu,cgroups/mem"))
            .args(tls_flags(Role::Agent));
        plan.push((address, agent));
    }
    for (address, Spec { name, .. }) in &plan {
        let port = address.port();
        TcpListener::bind(address)
            .with_context(|| format!("port {port} for {name} is in use; choose another --port"))?;
    }
    Ok(plan)
}

/// Returns the IDs of the users who may use the cluster without a login: the one that it runs as,
/// and the one who has started it with sudo.
fn owners(own: u32, sudo_user: Option<&str>) -> String {
    match sudo_user.and_then(|id| id.parse::<u32>().ok()) {
        Some(invoker) if own == 0 && invoker != 0 => format!("{own},{invoker}"),
        _ => own.to_string(),
    }
}

fn start_all(plan: &[(SocketAddr, Spec)], members: &mut Vec<Member>) -> anyhow::Result<()> {
    for (address, mut spec) in plan.iter().cloned() {
        // Ctrl-C must reach only this process, which then stops the members in order.
        spec.own_group = true;
        let process = spec.start()?;
        members.push(Member { address, process });
    }
    Ok(())
}

/// Waits for a leader that has all agents. Fails if a member exits first.
async fn wait_until_up(masters: &str, agents: usize, members: &mut [Member]) -> anyhow::Result<()> {
    let progress = ProgressBar::new_spinner().with_message("starting the cluster");
    progress.enable_steady_tick(Duration::from_millis(100));
    if progress.is_hidden() {
        eprintln!("starting the cluster");
    }
    let operator = Operator::new(masters.parse::<Masters>()?, Duration::ZERO);
    wait_for("the cluster to start", START_TIMEOUT, async || {
        for member in members.iter_mut() {
            member.process.check_runs()?;
        }
        if let Ok(active) = active_agents(&operator).await {
            if active >= agents {
                progress.finish_and_clear();
                return Ok(Some(()));
            }
            progress.set_message("waiting for the agents");
        }
        Ok(None)
    })
    .await
}

fn describe(masters: &str, members: &[Member], dir: &Path, tls: Option<&Certificates>) {
    println!(
        "The cluster is up. Its data and logs are in {}.",
        dir.display()
    );
    let scheme = if tls.is_some() { "https" } else { "http" };
    for member in members {
        let pid = member.process.pid();
        let pid = pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        println!(
            "  {:<9} {scheme}://{:<16} pid {pid}",
            member.process.name,
            member.address.to_string()
        );
    }
    println!("\nTry:");
    println!("  export CAPROCK_MASTERS={masters}");
    if let Some(certificates) = tls {
        let dir = certificates.of_first_master();
        println!("  export CAPROCK_IDENTITY={}", dir.path().display());
    }
    println!("  caprock status");
    println!("  caprock job submit --name hello --command 'echo hi' --wait");
    println!("  caprock job logs hello");
    println!("  caprock ui");
    println!("  kill -9 <pid of the leader>\n\nCtrl-C stops the cluster.");
}

/// Reports each member that exits and how to restart it, until a stop signal arrives.
async fn watch(members: &mut [Member]) {
    loop {
        for Member { process, .. } in members.iter_mut() {
            if let Ok(Some(status)) = process.take_end() {
                println!("{} exited with {status}. To restart it:", process.name);
                // Flags may come from environment variables, which another shell does not have.
                let variables = std::env::vars().filter(|(name, _)| name.starts_with("CAPROCK_"));
                let variables =
                    variables.map(|(name, value)| format!("{name}={} ", shell::quote(&value)));
                let arguments = process.spec.arguments.iter().map(|word| quoted(word));
                let arguments = arguments.collect::<Vec<_>>().join(" ");
                println!("  {}caprock {arguments}", variables.collect::<String>());
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Quotes the name and the value of `--flag=value` if a shell would interpret them.
fn quoted(argument: &str) -> String {
    Vec::from_iter(argument.split('=').map(shell::word)).join("=")
}

/// Stops the agents first, so that they are not reported as lost, and then the masters.
async fn stop(members: &mut [Member]) {
    // The terminal may be closed, and the members must be stopped even then.
    let report = |text: String| drop(writeln!(std::io::stderr(), "{text}"));
    report("stopping the cluster".to_owned());
    for Member { process, .. } in members.iter_mut().rev() {
        if process.pid().is_none() {
            continue;
        }
        // Make agents kill their tasks, which would otherwise be orphaned.
        let signal = match process.name.starts_with("agent") {
            true => Signal::USR1,
            false => Signal::TERM,
        };
        if let Err(error) = process.signal(signal) {
            report(format!("{error:#}"));
        }
        if process.wait_for_exit(STOP_TIMEOUT).await.is_err() {
            report(format!("{} did not stop in time; killing it", process.name));
            if let Err(error) = process.kill() {
                report(format!("cannot kill {}: {error:#}", process.name));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_of_sudo_owns_only_a_cluster_of_root() {
        assert_eq!(owners(1000, None), "1000");
        assert_eq!(owners(0, Some("1000")), "0,1000");
        assert_eq!(owners(999, Some("1000")), "999");
    }

    #[test]
    fn number_of_masters_must_match_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        check_masters(3, dir.path()).unwrap();
        for id in 1..=3 {
            std::fs::create_dir_all(dir.path().join(format!("master-{id}/raft"))).unwrap();
        }
        check_masters(3, dir.path()).unwrap();
        for masters in [1, 5] {
            let refused = check_masters(masters, dir.path()).unwrap_err().to_string();
            assert!(refused.contains("--masters 3"), "{refused}");
        }
    }
}
