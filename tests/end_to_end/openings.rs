//! Mesos programs without credentials reach a cluster with default settings through openings.

mod closing;
mod mesos_programs;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Certificates, Launcher, loopback};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::{FrameworkInfo, Offer};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::framework::{command_task, info};
use caprock_tests::process::{binary, launcher};
use caprock_tests::wire::{self, JSON, WireScheduler};
use caprock_tests::{Cluster, Framework, Process, eventually, operations};
use caprock_tls::Role;
use serde_json::{Value, json};

use crate::command::Ended;
use crate::migration::start_with;

/// A cluster whose processes have no flags about security. Scripts run as its administrator `ops`,
/// and see `$ME`, the user of the test.
pub struct Closed {
    pub cluster: Cluster,
    launcher: Launcher,
    certificates: Certificates,
}

impl Closed {
    /// Starts masters on these ports, and logs in from the last one's data directory.
    pub async fn on(ports: &[u16], flags: &[&str]) -> Result<Self> {
        let dir = test_dir()?;
        let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
        let certificates = Certificates::new(dir.path(), &addresses);
        certificates.form()?;
        let launcher = launcher(dir.path()).closed();
        let token = certificates.join_flag(Role::Master);
        let specs = launcher.masters(&addresses, &addresses).into_iter();
        let masters = specs
            .zip(ports)
            .map(|(spec, port)| Process::launch(spec.args([&token]).args(flags), *port));
        let cluster = Cluster {
            agents: Vec::new(),
            masters: masters.collect::<Result<_>>()?,
            dir,
        };
        let closed = Self {
            cluster,
            launcher,
            certificates,
        };
        let login = format!("caprock login --data-dir master-{} --name ops", ports.len());
        closed.until(&login, "ops").await;
        Ok(closed)
    }

    /// Starts masters and an agent. The principal `web` may use the role `test`, and the user of
    /// the test.
    pub async fn start(masters: usize) -> Result<Self> {
        let mut closed = Self::on(&free_ports(masters)?, &[]).await?;
        closed.add_team().await?;
        closed.certificates.invite(Role::Agent, 1).await?;
        let (port, masters) = (free_ports(1)?[0], closed.cluster.addresses());
        let agent = (closed.launcher.agent("agent", loopback(port), &masters))
            .args([
                "--hostname=localhost",
                "--resources=cpus:4;mem:4096;disk:4096",
            ])
            .args([closed.certificates.join_flag(Role::Agent)]);
        closed.cluster.agents.push(Process::launch(agent, port)?);
        closed.until("caprock agent list", " active").await;
        Ok(closed)
    }

    pub async fn add_team(&self) -> Result<()> {
        let script = "caprock team create web --roles test --users $ME && caprock team add web web";
        self.output(script).await.map(drop)
    }

    /// Starts a gateway with this name, and waits until it forwards requests.
    pub async fn start_gateway(&self, name: &str) -> Result<Process> {
        let script = format!("caprock token create --role gateway --name {name} > {name}.token");
        self.output(&script).await?;
        let token = self.cluster.dir.path().join(format!("{name}.token"));
        let (port, masters) = (free_ports(1)?[0], self.cluster.addresses());
        let gateway = (self.launcher.gateway(name, loopback(port), &masters))
            .args([self.launcher.data_dir_flag(name)])
            .args([format!("--join-token-file={}", token.display())]);
        let gateway = Process::launch(gateway, port)?;
        answers(&gateway.address(), "/version", 200).await;
        Ok(gateway)
    }

    /// Admits 127.0.0.1 for purposes that use HTTP, and waits until every master accepts it.
    pub async fn open_loopback(&self, purposes: &str, principal: &str) -> Result<()> {
        let script = format!("caprock cluster open 127.0.0.1 --for {purposes} --as {principal}");
        self.output(&script).await?;
        for master in &self.cluster.masters {
            answers(&master.address(), "/version", 200).await;
        }
        Ok(())
    }

    /// Lets a principal run frameworks in the role `*`, with the user of the test.
    pub async fn grant_any_role(&self, principal: &str) -> Result<()> {
        let acls = json!({"role_bindings": [
            {"role": "admin", "principals": ["ops"]},
            {"role": "submitter", "principals": [principal], "users": [info("").user]},
        ]});
        let script = format!("caprock settings set acls '{acls}'");
        self.output(&script).await.map(drop)
    }

    pub async fn run(&self, script: &str) -> Result<Ended> {
        let prelude = r#"ME=$(id -un); caprock() { timeout 120 "$0" "$@"; }"#;
        let dir = self.cluster.dir.path();
        let mut shell = tokio::process::Command::new("sh");
        shell
            .args(["-c", &format!("{prelude}\n{script}")])
            .arg(std::path::absolute(binary())?)
            .current_dir(dir)
            .env("XDG_CONFIG_HOME", dir.join("config"))
            .env("CAPROCK_MASTERS", self.cluster.addresses())
            .env("CAPROCK_IDENTITY", dir.join("ops"))
            .env("CAPROCK_TIMEOUT", "30secs")
            .stdin(std::process::Stdio::null());
        let output = shell.output().await?;
        Ok(Ended {
            success: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a script that must succeed, and returns its standard output.
    pub async fn output(&self, script: &str) -> Result<String> {
        let ended = self.run(script).await?;
        ensure!(
            ended.success,
            "`{script}`: {}{}",
            ended.stdout,
            ended.stderr
        );
        Ok(ended.stdout)
    }

    /// Checks that a script fails with this text.
    pub async fn fails(&self, script: &str, expected: &str) -> Result<()> {
        let ended = self.run(script).await?;
        let text = ended.stdout + &ended.stderr;
        ensure!(
            !ended.success && text.contains(expected),
            "`{script}`: {text}"
        );
        Ok(())
    }

    /// Repeats a script until it succeeds and prints this text.
    pub async fn until(&self, script: &str, expected: &str) {
        eventually(script, async || {
            let ended = self.run(script).await?;
            let text = ended.stdout + &ended.stderr;
            ensure!(ended.success && text.contains(expected), text);
            Ok(())
        })
        .await;
    }

    /// Returns the position of the leader among the masters.
    pub async fn leader(&self) -> usize {
        eventually("a leader", async || {
            let text = self.output("caprock quorum status -o json").await?;
            let rows: Vec<Value> = serde_json::from_str(&text)?;
            let leader = rows.iter().find(|row| row["role"] == "leader");
            let address = &leader.context("no leader")?["address"];
            let mut masters = self.cluster.masters.iter();
            let position = masters.position(|it| *address == it.address());
            position.context("the leader is no master")
        })
        .await
    }

    /// Kills the leader, and starts it again.
    pub async fn restart_leader(&mut self) -> Result<()> {
        let leader = self.leader().await;
        self.cluster.masters[leader].kill();
        self.until("caprock agent list", "").await;
        self.cluster.masters[leader].start_again()
    }
}

/// Waits until a plaintext GET without credentials has this status.
async fn answers(address: &str, path: &str, status: u16) {
    eventually(&format!("{status} for {path}"), async || {
        let answer = wire::get(address, path).await?;
        ensure!(answer.status == status, "{answer:?}");
        Ok(())
    })
    .await;
}

/// Returns why a subscription is refused.
async fn refusal(address: &str, info: FrameworkInfo) -> Result<String> {
    let subscribed = WireScheduler::subscribe(address, MediaType::Json, info).await;
    Ok(subscribed.err().context("it has subscribed")?.to_string())
}

/// Launches a task that keeps running.
async fn launch(framework: &mut Framework, id: &str) -> Result<()> {
    let launch = |offer: &Offer| Operation {
        launch: Some(operation::Launch {
            task_infos: vec![command_task(id, "exec sleep 1000", offer)],
        }),
        ..operations::of_kind(operation::Type::Launch, "")
    };
    while framework.offers.is_empty() {
        Box::pin(framework.next()).await?;
    }
    let agent = framework.offers[0].agent_id.clone();
    Box::pin(start_with(framework, &agent, id, launch)).await
}

#[tokio::test]
async fn opening_gives_the_rights_of_its_principal_for_its_purposes_only() -> Result<()> {
    let closed = Closed::start(3).await?;
    let leader = closed.leader().await;
    let follower = closed.cluster.masters[(leader + 1) % 3].address();
    let address = closed.cluster.masters[leader].address();
    assert!(refusal(&follower, info("early")).await?.contains("400"));
    let refused = "Refused in the last hour: 127.0.0.1 (frameworks)";
    closed.until("caprock cluster openings", refused).await;

    closed.open_loopback("frameworks", "web").await?;
    for master in [&address, &follower] {
        answers(master, "/state", 403).await;
        let foreign_role = FrameworkInfo {
            roles: vec!["other".to_owned()],
            ..info("greedy")
        };
        let administrator = FrameworkInfo {
            principal: Some("ops".to_owned()),
            ..info("impostor")
        };
        for info in [foreign_role, administrator] {
            assert_eq!(refusal(master, info).await?, "not SUBSCRIBED first");
        }
    }
    let named = FrameworkInfo {
        principal: Some("legacy".to_owned()),
        ..info("named")
    };
    let mut framework = Framework::subscribe_as(follower.parse()?, named).await?;
    launch(&mut framework, "task").await?;
    let _unnamed = WireScheduler::subscribe(&address, MediaType::Json, info("unnamed")).await?;

    // Even the rights of an administrator end at the purposes.
    closed.open_loopback("read", "ops").await?;
    for master in [&address, &follower] {
        answers(master, "/state", 200).await;
        let state: Value = serde_json::from_slice(&wire::get(master, "/state").await?.body)?;
        let frameworks = state["frameworks"].as_array().context("no frameworks")?;
        let principals = Vec::from_iter(frameworks.iter().map(|it| it["principal"].as_str()));
        assert_eq!(principals, [Some("legacy"), None]);
        let weights = r#"{"type": "UPDATE_WEIGHTS", "update_weights": {"weight_infos": []}}"#;
        let read = wire::post(master, "/api/v1", &[JSON], br#"{"type": "GET_AGENTS"}"#).await?;
        assert_eq!(read.status, 200);
        for (path, body) in [
            ("/api/v1", weights),
            ("/jobs", r#"{"name": "mine", "command": "true"}"#),
            ("/openings/close", r#"{"source": "127.0.0.1"}"#),
        ] {
            let answer = wire::post(master, path, &[JSON], body.as_bytes()).await?;
            assert!(matches!(answer.status, 401 | 403), "{path}: {answer:?}");
        }
        answers(master, "/settings", 403).await;
    }
    let audit = "opened 127.0.0.1 for frameworks as web";
    closed.until("caprock audit --what opening", audit).await;
    let remark = "127.0.0.1 for frameworks";
    closed.until("caprock status || true", remark).await;
    Ok(())
}

#[tokio::test]
async fn gateway_gives_only_the_rights_of_its_own_opening() -> Result<()> {
    let closed = Closed::start(1).await?;
    let (edge, other) = (
        closed.start_gateway("edge").await?,
        closed.start_gateway("other").await?,
    );
    assert!(
        refusal(&edge.address(), info("early"))
            .await?
            .contains("401")
    );
    let open = "caprock cluster open gateway/edge --for frameworks --as web";
    closed.output(open).await?;
    assert!(
        refusal(&other.address(), info("other"))
            .await?
            .contains("401")
    );
    answers(&edge.address(), "/state", 401).await;
    let mut framework = Framework::subscribe(edge.address().parse()?, "web").await?;
    launch(&mut framework, "task").await?;

    // The holder of a gateway's key names the administrator, as a gateway does for its clients.
    let script = r#"curl -qsk --noproxy '*' --cert edge/tls/identity.pem \
        -H 'Caprock-Forwarded-By: edge' -H 'Caprock-Principal: ops' -H 'Caprock-Open: 1' \
        -H 'Content-Type: application/json' -d '{"name": "mine", "command": "true"}' \
        https://$CAPROCK_MASTERS/jobs"#;
    assert!(closed.output(script).await?.contains("may not vouch"));
    // Nor can it borrow the opening of another gateway.
    let script = format!(
        "curl -qsk --noproxy '*' --cert edge/tls/identity.pem -w '%{{http_code}}' -o /dev/null \
         -H 'Caprock-Forwarded-By: edge' -H 'Caprock-Principal: ops' https://{}/state",
        other.address()
    );
    assert_eq!(closed.output(&script).await?, "401");
    let close = "caprock cluster close gateway/edge";
    closed.fails(close, "the framework web").await?;
    closed.output(&format!("{close} --force")).await?;
    assert!(
        refusal(&edge.address(), info("late"))
            .await?
            .contains("401")
    );
    closed.until("caprock status || true", "disconnected").await;
    Ok(())
}
