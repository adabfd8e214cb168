//! Tests which messages a certificate authorizes, and how a released cluster migrates to TLS.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use caprock_pki::client::Proof;
use caprock_pki::{AnyToken, Applicant, LocalCertificate, Masters, NewCluster, Request};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::{Process, binary};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, eventually, fixtures};
use caprock_tls::{Material, Mode, Role, Tls};
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tokio::process::Command;

use crate::secure_cluster::SecureCluster;

/// Each kind of message, with a role that may send it and one that may not.
const KINDS: [(&str, Role, Role); 9] = [
    ("/caprock.raft.Raft/Append", Role::Master, Role::Gateway),
    ("/caprock.raft.Raft/Vote", Role::Master, Role::Operator),
    ("/caprock.raft.Raft/SendSnapshot", Role::Master, Role::Agent),
    ("/caprock.raft.Raft/Join", Role::Master, Role::Agent),
    (
        "/caprock.session.AgentSession/Open",
        Role::Agent,
        Role::Gateway,
    ),
    (
        "/caprock.admin.Admin/RemoveMember",
        Role::Operator,
        Role::Agent,
    ),
    (
        "/caprock.identity.Identities/CreateToken",
        Role::Operator,
        Role::Gateway,
    ),
    (
        "/caprock.identity.Identities/UnlockKey",
        Role::Master,
        Role::Operator,
    ),
    ("/api/v1/scheduler", Role::Gateway, Role::Agent),
];

fn certificate_dir_of_master(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("master-1/tls")
}

/// Retries a command on the first master's machine until it succeeds, and returns its output.
pub async fn operate(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .env("CAPROCK_MASTERS", cluster.addresses())
        .env("CAPROCK_IDENTITY", certificate_dir_of_master(cluster))
        .kill_on_drop(true);
    eventually(&arguments.join(" "), async || {
        let output = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await??;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    })
    .await
}

async fn join(cluster: &Cluster, role: Role, id: &str) -> Result<LocalCertificate> {
    let token = operate(cluster, &["token", "create", "--role", role.as_str()]).await;
    let AnyToken::Join(token) = token.parse()? else {
        anyhow::bail!("no join token")
    };
    let applicant = Applicant {
        role,
        id: Some(id.to_owned()),
        names: Vec::new(),
    };
    Ok(Masters::join_with_retries(
        &[cluster.addresses()],
        &applicant,
        Proof::Token(&token),
        &Request::new()?,
    )
    .await?)
}

async fn wait_for_authorities(cluster: &Cluster, count: usize) {
    eventually("so many authorities", async || {
        let all = operate(cluster, &["cert", "list", "--authorities", "-ojson"]).await;
        ensure!(
            serde_json::from_str::<Vec<Value>>(&all)?.len() == count,
            all
        );
        Ok(())
    })
    .await;
}

fn restart(process: &mut Process, flag: &str) -> Result<()> {
    process.kill();
    process.set_flag(flag);
    process.start_again()
}

/// Returns whether an empty message passes authorization and reaches its handler.
async fn is_accepted(address: &str, path: &str, material: Material) -> Result<bool> {
    let tls = Tls::new(Mode::Require)?;
    tls.replace(material)?;
    let is_grpc = path.starts_with("/caprock");
    let client = Client::builder(TokioExecutor::new())
        .http2_only(is_grpc)
        .build(tls.link(Role::Master).with_timeout(Duration::from_secs(30)));
    let request = http::Request::post(format!("http://{address}{path}"));
    let request = match is_grpc {
        true => request.header("content-type", "application/grpc"),
        false => request
            .header("caprock-forwarded-by", "g")
            .header("caprock-resumes", "1")
            .header("caprock-client", "127.0.0.1:1"),
    };
    let Ok(answer) = client
        .request(request.body(Full::new(&[0_u8; 5][..]))?)
        .await
    else {
        return Ok(false);
    };
    // These are the gRPC codes PERMISSION_DENIED and UNAUTHENTICATED.
    let is_denied = answer
        .headers()
        .get("grpc-status")
        .is_some_and(|code| code == "7" || code == "16");
    Ok(!is_denied && !matches!(answer.status().as_u16(), 401 | 403))
}

#[tokio::test]
async fn each_message_type_requires_a_valid_certificate_with_its_role() -> Result<()> {
    let flags = ["--tls=require", r#"--acls={"permissive": true}"#];
    let mut cluster = Cluster::start_masters(test_dir()?, &free_ports(1)?, &flags)?;
    let address = cluster.addresses();
    // The ACLs allow everything, and this opening gives a forwarded call a principal. Only the
    // role decides.
    let open = [
        "cluster",
        "open",
        "127.0.0.1",
        "--for=frameworks",
        "--as=alice",
    ];
    operate(&cluster, &open).await;
    let (mut valid, mut invalid) = (Vec::new(), Vec::new());
    let foreign = NewCluster::new(Duration::from_secs(600))?.authority()?;
    for role in Role::ALL {
        let own = join(&cluster, role, "7").await?;
        invalid.push((role, "revoked", join(&cluster, role, "8").await?.material()));
        operate(&cluster, &["cert", "revoke", &format!("{role}/8")]).await;
        let request = Request::new()?;
        let signed = foreign.sign(
            request.as_bytes(),
            &own.identity,
            &[],
            SystemTime::now(),
            Duration::from_secs(600),
        )?;
        for (what, shown) in [
            ("foreign", Some(request.signed(signed.chain))),
            ("none", None),
        ] {
            invalid.push((
                role,
                what,
                Material {
                    own: shown,
                    ..own.material()
                },
            ));
        }
        valid.push(own);
    }
    restart(&mut cluster.masters[0], "--certificate-lifetime=1secs")?;
    for role in Role::ALL {
        invalid.push((role, "expired", join(&cluster, role, "9").await?.material()));
    }
    // Certificate validity has a resolution of one second.
    let over = SystemTime::now() + Duration::from_secs(2);
    eventually("their end", async || over.elapsed()).await;

    let before = operate(&cluster, &["audit"]).await;
    let of = |role| {
        valid
            .iter()
            .find(|own| own.identity.role() == role)
            .map(LocalCertificate::material)
            .context("joined")
    };
    for (path, right, wrong) in KINDS {
        ensure!(
            !is_accepted(&address, path, of(wrong)?).await?,
            "{path} of a {wrong}"
        );
        for (_, what, material) in invalid.iter().filter(|(role, ..)| *role == right) {
            ensure!(
                !is_accepted(&address, path, material.clone()).await?,
                "{path}: {what}"
            );
        }
    }
    assert_eq!(operate(&cluster, &["audit"]).await, before);
    for (path, right, _) in KINDS {
        ensure!(
            is_accepted(&address, path, of(right)?).await?,
            "{path} of a {right}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn restarted_agent_presents_its_certificate_on_the_first_connection() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["a1"], &[]).await?;
    let agent = &mut cluster.agents[0];
    agent.kill();
    agent.start_again()?;
    // The port is open before the agent recovers, so this connection waits for the server.
    let address = agent.address();
    let script = format!("curl -sS --cacert master-1/tls/authorities.pem https://{address}/health");
    let first = eventually("an open port", async || {
        let ended = cluster.run(&script).await?;
        ensure!(!ended.stderr.starts_with("curl: (7)"), ended.stderr);
        Ok(ended)
    })
    .await;
    ensure!(first.success, first.stderr);
    Ok(())
}

#[tokio::test]
async fn register_agents_acl_restricts_who_may_run_an_agent() -> Result<()> {
    let acls = r#"--acls={"register_agents":[
        {"principals":{"values":["good"]},"agents":{"type":"ANY"}},
        {"principals":{"type":"ANY"},"agents":{"type":"NONE"}}]}"#;
    let cluster = Cluster::start_with(1, 0, &[acls]).await?;
    for id in ["good", "other"] {
        let material = join(&cluster, Role::Agent, id).await?.material();
        let heard = is_accepted(
            &cluster.addresses(),
            "/caprock.session.AgentSession/Open",
            material,
        )
        .await?;
        assert_eq!(heard, id == "good");
    }
    Ok(())
}

#[tokio::test]
async fn old_ca_stays_trusted_after_two_missed_rotations_and_a_lost_response() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &[]).await?;
    let old = join(&cluster, Role::Gateway, "g").await?;
    let renew = async |own: &LocalCertificate| {
        let tls = Tls::new(Mode::Require)?;
        tls.replace(own.material())?;
        let masters = Masters {
            addresses: vec![cluster.addresses()],
            tls,
        };
        anyhow::Ok(masters.renew(&Default::default()).await?)
    };
    for _ in 0..2 {
        operate(&cluster, &["cert", "rotate-ca"]).await;
    }
    let _lost = renew(&old).await?;
    wait_for_authorities(&cluster, 3).await;
    let new = renew(&old).await?;
    renew(&new).await?;
    wait_for_authorities(&cluster, 1).await;
    Ok(())
}

#[tokio::test]
async fn the_next_leader_revokes_a_member_that_was_removed() -> Result<()> {
    let mut cluster = Cluster::start(4, 0).await?;
    let recorded = async |cluster: &Cluster, change: &str| {
        eventually(change, async || {
            let trail = operate(cluster, &["audit"]).await;
            trail.contains(change).then_some(()).ok_or(trail)
        })
        .await;
    };
    for member in 1..=4 {
        recorded(&cluster, &format!("issued master/{member}")).await;
    }
    cluster.masters[3].kill();
    operate(&cluster, &["quorum", "remove", "4"]).await;
    cluster.kill_leader().await;
    recorded(&cluster, "revoked master/4").await;
    Ok(())
}

#[tokio::test]
async fn a_released_cluster_moves_to_tls_while_a_task_runs() -> Result<()> {
    let release = fixtures::release("a58e68a");
    let dir = test_dir()?;
    fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
    let members = fixtures::expected(&release)?["members"]
        .as_array()
        .context("no members")?
        .len();
    let credentials = r#"--credentials={"credentials":[{"principal":"alice","secret":"a"}]}"#;
    let flags = [credentials, "--administrators=alice"];
    let mut cluster = Cluster::start_masters(dir, &free_ports(members)?, &flags)?;
    // Give this agent more memory than the fixture's agents have, because those are not running.
    cluster.start_agent(&[])?;
    restart(&mut cluster.agents[0], "--resources=cpus:64;mem:999999")?;
    let gate = cluster.dir.path().join("gate");
    let script = format!(
        "--command=echo once >>{0}.runs; until test -e {0}; do sleep 0.05; done",
        gate.display()
    );
    operate(
        &cluster,
        &["job", "submit", "--name=long", "--mem=100000", &script],
    )
    .await;
    let runs = async || std::fs::read_to_string(gate.with_extension("runs"));
    eventually("the task", runs).await;

    let token = operate(&cluster, &["token", "create", "--role=agent"]).await;
    restart(&mut cluster.agents[0], &format!("--join-token={token}"))?;
    for process in cluster.masters.iter().chain(&cluster.agents) {
        let own = cluster
            .dir
            .path()
            .join(&process.name)
            .join("tls/identity.pem");
        eventually("a certificate", async || own.metadata()).await;
    }
    for process in cluster.masters.iter_mut().chain(&mut cluster.agents) {
        process.stop().await;
        restart(process, "--tls=require")?;
    }
    operate(&cluster, &["cert", "rotate-ca"]).await;
    wait_for_authorities(&cluster, 1).await;
    std::fs::write(&gate, "")?;
    operate(&cluster, &["job", "wait", "long"]).await;
    assert_eq!(runs().await?, "once\n");

    let mut curl = Command::new("curl");
    curl.args(["--fail", "--user", "alice:a", "--cacert"])
        .arg(certificate_dir_of_master(&cluster).join("authorities.pem"));
    let answer = curl
        .arg(format!("https://{}/state", cluster.masters[0].address()))
        .output()
        .await?;
    ensure!(answer.status.success(), "{answer:?}");
    Ok(())
}
