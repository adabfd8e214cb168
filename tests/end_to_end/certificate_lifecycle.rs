//! Certificates across outages, wrong clocks, CA rotations and replaced masters.

mod expiry;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use caprock_pki::CertificateDir;
use caprock_tests::eventually;

use crate::site::Site;

const M1: &str = "--masters 10.0.0.1:5050";

/// Starts one master and one active agent.
async fn small_cluster(flags: &str) -> Result<Site> {
    let mut site = Site::new()?;
    site.start_masters(1, flags).await?;
    site.agent_token(1).await?;
    site.start_agent(1, 1).await?;
    site.active_agents(1, 1).await;
    Ok(site)
}

#[tokio::test]
async fn expired_and_future_certificates_are_reissued_at_startup() -> Result<()> {
    let mut site = Site::new()?;
    site.start_masters(3, "").await?;
    for n in 2..=3 {
        let key = site.path(&format!("m{n}/master/tls/unlock.key"));
        eventually("the unlock key", async || key.metadata()).await;
    }
    let authorities = format!("m1$ caprock cert list --authorities {M1}");
    site.rows(&authorities, 1, |_| true).await;
    for offset in ["+40d", "+0"] {
        for machine in ["m1", "m2", "m3", "a1"] {
            site.kill(machine)?;
        }
        site.set_clock(offset)?;
        site.start_masters(3, "").await?;
        site.log_in(2).await?;
        site.log_in(3).await?;
        // The agent joins while the clock is ahead, and needs no token after the correction.
        if offset == "+40d" {
            site.agent_token(1).await?;
        } else {
            std::fs::remove_file(site.path("a1.token"))?;
        }
        site.start_agent(1, 1).await?;
        site.active_agents(1, 1).await;
    }
    Ok(())
}

#[tokio::test]
async fn audit_times_follow_a_step_of_the_clock() -> Result<()> {
    let mut site = Site::new()?;
    site.set_clock("-1h")?;
    site.start_masters(1, "").await?;
    site.set_clock("+0")?;
    let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let change = format!("m1$ caprock token create --role agent {M1}");
    let audit = "m1$ curl --silent --fail --cacert /var/lib/caprock/master/tls/authorities.pem \
                 --cert /var/lib/caprock/master/tls/identity.pem https://10.0.0.1:5050/audit";
    eventually("a record with the corrected time", async || {
        site.attempt(&change).await?;
        let records: Vec<serde_json::Value> = serde_json::from_str(&site.attempt(audit).await?)?;
        let newest = records.iter().filter_map(|it| it["time_ms"].as_u64()).max();
        ensure!(newest >= Some(now_ms), "{newest:?} is before {now_ms}");
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn an_agent_that_is_offline_during_a_rotation_returns_despite_a_stale_token() -> Result<()> {
    let mut site = small_cluster("--agent-ping-timeout 2secs --max-agent-ping-timeouts 3").await?;
    site.kill("a1")?;
    site.logs("m1", "unreachable").await;
    let token = site.agent_token(1).await?;
    site.run(&format!("m1$ caprock token revoke {token} {M1}"))
        .await?;
    site.run(&format!("m1$ caprock cert rotate-ca {M1}"))
        .await?;
    site.log_in(1).await?;
    // Once the master has its second certificate, only the agent needs the old CA.
    let certificates = format!("m1$ caprock cert list {M1}");
    site.rows(&certificates, 2, |it| it["role"] == "master")
        .await;
    let authorities = format!("m1$ caprock cert list --authorities {M1}");
    site.rows(&authorities, 2, |_| true).await;

    site.start_agent(1, 1).await?;
    site.logs("a1", "ignoring the join token").await;
    site.rows(&authorities, 1, |_| true).await;
    site.active_agents(1, 1).await;
    Ok(())
}

#[tokio::test]
async fn an_agent_that_missed_the_retirement_of_its_ca_rejoins_as_the_same_agent() -> Result<()> {
    let mut site = small_cluster("").await?;
    let before = site.active_agents(1, 1).await;
    site.kill("a1")?;
    site.run(&format!("m1$ caprock cert rotate-ca --keep-old 1ms {M1}"))
        .await?;
    site.log_in(1).await?;
    site.active_agents(1, 0).await;
    site.agent_token(1).await?;
    site.start_agent(1, 1).await?;
    assert_eq!(site.active_agents(1, 1).await[0]["id"], before[0]["id"]);
    Ok(())
}

#[tokio::test]
async fn an_agent_renews_at_a_master_that_it_was_not_started_with() -> Result<()> {
    let mut site = small_cluster("").await?;
    site.run(&format!(
        "m1$ caprock token create --role master {M1} > /etc/caprock/t2"
    ))
    .await?;
    site.run(
        "m2$ caprock master --id 2 --listen 10.0.0.2:5050 --data-dir /var/lib/caprock/master \
         --quorum 1=10.0.0.1:5050,2=10.0.0.2:5050 --tls require --join-token-file /etc/caprock/t2",
    )
    .await?;
    site.run(&format!("m1$ caprock quorum add 2=10.0.0.2:5050 {M1}"))
        .await?;
    site.logs("a1", &site.translate("a1", "10.0.0.2:5050"))
        .await;
    site.log_in(2).await?;
    site.run("m2$ caprock quorum remove 1 --masters 10.0.0.2:5050")
        .await?;
    site.kill("m1")?;
    site.run("m2$ caprock cert rotate-ca --masters 10.0.0.2:5050")
        .await?;
    site.logs("a1", "renewed the certificate").await;
    Ok(())
}

#[tokio::test]
async fn a_copy_of_an_agents_certificate_does_not_become_a_new_agent() -> Result<()> {
    let mut site = small_cluster("").await?;
    let original = site.active_agents(1, 1).await;
    site.attempt(
        "a2$ mkdir -p /var/lib/caprock/agent && cp /etc/caprock/a1.token /etc/caprock/a2.token && \
         cp -r /etc/caprock/a1/agent/tls /var/lib/caprock/agent",
    )
    .await?;
    site.kill("a1")?;
    site.start_agent(2, 1).await?;
    site.logs("a2", "does not have that agent's checkpoints")
        .await;
    // With its own join token, the agent joins as a new agent.
    site.agent_token(2).await?;
    site.start_agent(2, 1).await?;
    assert_ne!(site.active_agents(1, 1).await[0]["id"], original[0]["id"]);
    Ok(())
}

#[tokio::test]
async fn certificates_name_their_hosts_and_satisfy_strict_clients_after_a_rotation() -> Result<()> {
    let mut site = small_cluster("").await?;
    let agent = &site.active_agents(1, 1).await[0];
    let hostname = agent["hostname"].as_str().context("no hostname")?;
    let own = CertificateDir::new(site.path("a1/agent/tls")).load()?;
    ensure!(own.is_some_and(|own| own.hosts.contains(&hostname.to_ascii_lowercase())));

    // A client that knows only the old CA must be able to verify the new certificate.
    std::fs::copy(
        site.path("m1/master/tls/authorities.pem"),
        site.path("old.pem"),
    )?;
    site.start_masters(1, "--tls-extra-names LB.example.com")
        .await?;
    let handshake = "m1$ python3 -c \"import socket, ssl, sys\n\
        context = ssl.create_default_context(cafile='/etc/caprock/old.pem')\n\
        context.verify_flags |= ssl.VERIFY_X509_STRICT\n\
        address = socket.create_connection(sys.argv[1].split(':'))\n\
        context.wrap_socket(address, server_hostname='lb.example.com')\" 10.0.0.1:5050";
    site.run(handshake).await?;
    let directory = CertificateDir::new(site.path("m1/master/tls"));
    let before = directory.load()?.context("no certificate")?;
    let old_ca = before.authorities.last().context("no CA")?;
    site.run(&format!("m1$ caprock cert rotate-ca {M1}"))
        .await?;
    eventually("a certificate from the new CA", async || {
        ensure!(
            directory
                .load()?
                .is_some_and(|own| !own.is_signed_by(old_ca))
        );
        Ok(())
    })
    .await;
    site.run(handshake).await.map(drop)
}

#[tokio::test]
async fn a_token_does_not_give_the_name_of_another_operator() -> Result<()> {
    let mut site = Site::new()?;
    site.start_masters(1, "--operators carol").await?;
    let create = format!("m1$ caprock token create --role operator {M1} > /etc/caprock/token");
    let login = format!("laptop$ caprock login --join-token-file /etc/caprock/token {M1}");
    site.run(&create).await?;
    for name in ["admin", "carol", "master-1"] {
        site.refused(&format!("{login} --name {name}"), "not bound to it")
            .await?;
    }
    site.attempt(&format!("{login} --name intern")).await?;

    site.run(&format!("{create} --name carol")).await?;
    site.refused(
        &format!("{login} --name admin"),
        "bound to the name 'carol'",
    )
    .await?;
    ensure!(site.attempt(&login).await?.contains("operator carol"));
    Ok(())
}
