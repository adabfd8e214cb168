//! Starts a cluster in a given TLS mode.

use anyhow::Result;
use caprock_bench::certificates::Certificates;
use caprock_tests::Cluster;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tls::{Mode, Role};

/// Starts masters and agents. Without a mode they use their default, or `CAPROCK_TLS`.
pub async fn cluster(masters: usize, agents: usize, mode: Option<Mode>) -> Result<Cluster> {
    let Some(mode) = mode else {
        return Cluster::start(masters, agents).await;
    };
    let (dir, ports) = (test_dir()?, free_ports(masters)?);
    let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
    let certificates = Certificates::new(dir.path(), addresses.collect());
    let mode_flag = format!("--tls={mode}");
    let (mut master_flags, mut agent_flags) = (vec![mode_flag.as_str()], vec![mode_flag.as_str()]);
    let master_token = (mode == Mode::Require).then(|| certificates.master_flag());
    let master_token = master_token.transpose()?;
    master_flags.extend(master_token.as_deref());
    let mut cluster = Cluster::start_masters(dir, &ports, &master_flags)?;
    let mut agent_token = None;
    if mode == Mode::Require {
        certificates.log_in().await?;
        agent_token = Some(certificates.join_flag(Role::Agent, agents).await?);
    }
    agent_flags.extend(agent_token.as_deref());
    for _ in 0..agents {
        cluster.start_agent(&agent_flags)?;
    }
    cluster.wait_for_agents(agents).await;
    cluster.assert_members_agree().await;
    Ok(cluster)
}
