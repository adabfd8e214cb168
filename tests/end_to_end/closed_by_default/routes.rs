//! Sends every row of the API reference to a master, a gateway and an agent with default settings.

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::loopback;
use caprock_pki::CertificateDir;
use caprock_tests::cluster::free_ports;
use caprock_tests::{Process, eventually};
use caprock_tls::{Material, Role};

use super::Masters;
use crate::access_table::page::{Reference, Row};
use crate::access_table::world::{Link, Outcome};
use crate::access_table::{PUBLIC, samples};

/// What every login may ask: its own jobs and teams, and where the leader is.
const FOR_EVERY_LOGIN: &[&str] = &[
    "GET /jobs",
    "GET /teams",
    "POST /console/logout",
    "/caprock.admin.Admin/QuorumStatus",
    "/caprock.admin.Admin/WatchLeader",
    "/caprock.admin.Admin/Digest",
];

/// A gateway passes passwords on, but does not vouch for certificates.
const PASSWORDS: &str =
    r#"--credentials=[{"principal":"ops","secret":"pw"},{"principal":"guest","secret":"pw"}]"#;
const OPS: &str = "Basic b3BzOnB3";
const GUEST: &str = "Basic Z3Vlc3Q6cHc=";

fn is_served(row: &Row, to: Role) -> bool {
    match (row.section.as_str(), to) {
        // A driver's message becomes a call of the scheduler API, and its refusal a later message.
        ("Master messages", _) => false,
        ("Messages of Mesos agents", to) => to == Role::Master,
        (section, Role::Agent) => section.starts_with("Agent"),
        (section, _) => section.starts_with("Master"),
    }
}

fn is_public(row: &Row) -> bool {
    let path = row.name.rsplit(' ').next().unwrap_or_default();
    row.realm == "public" && PUBLIC.contains(&path)
}

#[tokio::test]
async fn every_route_refuses_strangers_and_logins_without_rights() -> Result<()> {
    let masters = Masters::start(1, &[PASSWORDS]).await?;
    let (launcher, certificates) = (&masters.launcher, &masters.certificates);
    certificates.invite(Role::Agent, 1).await?;
    certificates.invite(Role::Gateway, 1).await?;
    let (ports, address) = (free_ports(2)?, masters.addresses());
    let agent = launcher.agent("agent", loopback(ports[0]), &address);
    let agent = Process::launch(agent.args([certificates.join_flag(Role::Agent)]), ports[0])?;
    let gateway = launcher
        .gateway("gateway", loopback(ports[1]), &address)
        .args([launcher.data_dir_flag("gateway")])
        .args([certificates.join_flag(Role::Gateway)]);
    let gateway = Process::launch(gateway, ports[1])?;
    masters.invite("guest").await?;
    let material = |name| {
        let own = CertificateDir::new(masters.path(name)).load()?;
        anyhow::Ok(own.context("no certificate")?.material())
    };
    let guest = material("guest")?;
    let stranger = Material {
        own: None,
        ..guest.clone()
    };

    let (reference, mut wrong, mut sent) = (Reference::read(), Vec::new(), 0);
    let work_dir = masters.path("agent");
    for (to, process) in [
        (Role::Master, &masters.processes[0]),
        (Role::Gateway, &gateway),
        (Role::Agent, &agent),
    ] {
        let rows = || reference.rows.iter().filter(|row| is_served(row, to));
        // A process that refuses everybody would pass too.
        let flags = rows().find(|row| row.name == "GET /flags");
        let flags = samples::of(flags.context("the row of /flags")?, &work_dir);
        let link = Link::new(process.address(), to, Some(&stranger), Some(OPS))?;
        eventually("the administrator reads the flags", async || {
            let (_, status) = link.send(&flags).await?;
            ensure!(status == 200, "{to}: {status}");
            Ok(())
        })
        .await;
        for (name, material, password) in [
            ("a stranger", &stranger, None),
            ("a certificate", &guest, None),
            ("a password", &stranger, Some(GUEST)),
        ] {
            let link = Link::new(process.address(), to, Some(material), password)?;
            let is_login = material.own.is_some() || password.is_some();
            let is_own = |row: &Row| is_login && FOR_EVERY_LOGIN.contains(&&*row.name);
            for row in rows().filter(|row| !is_public(row) && !is_own(row)) {
                let what = format!("{name} to the {to}: {}", row.name);
                let sample = samples::of(row, &work_dir);
                let (outcome, status) = link.send(&sample).await.context(what.clone())?;
                if !matches!(outcome, Outcome::Unauthenticated | Outcome::Denied) {
                    wrong.push(format!("{what}: {outcome:?} ({status})"));
                }
                sent += 1;
            }
        }
        let plaintext = Link::new(process.address(), to, None, None)?;
        let (_, status) = plaintext.send(&flags).await?;
        ensure!(
            matches!(status, 400 | 401 | 403),
            "plaintext to the {to}: {status}"
        );
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure!(sent > 900, "only {sent} requests were sent");
    Ok(())
}
