//! Starts a cluster in a given TLS mode.

use anyhow::Result;
use caprock_local_cluster::{Certificates, loopback};
use caprock_tests::Cluster;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tls::{Mode, Role};

/// Starts masters and agents. Without a mode they use their default, or `CAPROCK_TLS`.
pub async fn cluster(masters: usize, agents: usize, mode: Option<Mode>) -> Result<Cluster> {
    let Some(mode) = mode else {
        return Cluster::start(masters, agents).await;
    };
    let (dir, ports) = (test_dir()?, free_ports(masters)?);
    let addresses: Vec<_> = ports.iter().copied().map(loopback).collect();
    let certificates = Certificates::new(dir.path(), &addresses);
    let tokens = [Role::Master, Role::Agent].map(|role| certificates.join_flag(role));
    let mode_flag = format!("--tls={mode}");
    let (mut master_flags, mut agent_flags) = (vec![mode_flag.as_str()], vec![mode_flag.as_str()]);
    if mode == Mode::Require {
        certificates.form()?;
        master_flags.push(&tokens[0]);
        agent_flags.push(&tokens[1]);
    }
    let mut cluster = Cluster::start_masters(dir, &ports, &master_flags)?;
    if mode == Mode::Require {
        caprock_bench::log_in(&certificates).await?;
        certificates.invite(Role::Agent, agents).await?;
    }
    for _ in 0..agents {
        cluster.start_agent(&agent_flags)?;
    }
    cluster.wait_for_agents(agents).await;
    cluster.assert_members_agree().await;
    Ok(cluster)
}
