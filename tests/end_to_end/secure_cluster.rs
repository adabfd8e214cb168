//! A cluster with `--tls require`, and a shell in which `caprock` is logged in to it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::{AGENT_SHUTDOWN, binary};
use caprock_tests::{Process, eventually};
use tempfile::TempDir;

use crate::command::Ended;

/// The password of `ann` is in the file `ann.secret`.
const CREDENTIALS: &str = r#"--credentials={"credentials":[{"principal":"ann","secret":"a"}]}"#;

/// Unless a test gives ACLs, `ann` may do as much as `admin`.
const ADMINISTRATORS: &str = "--administrators=admin,ann";

/// Scripts see `$MASTERS`, `$GATEWAY`, `$SPARE` (an unused address), `$ME` (the user of the test)
/// and `$ANN`, the flags with which `ann` logs in. The current context is `test`, with the
/// certificate of the operator `admin`.
pub struct SecureCluster {
    pub agents: Vec<Process>,
    pub gateway: Option<Process>,
    pub masters: Vec<Process>,
    /// The addresses of the masters, then the gateway, then a spare one.
    addresses: Vec<String>,
    host: &'static str,
    pub dir: TempDir,
}

impl SecureCluster {
    /// Starts three masters, a gateway, and an agent for each host name. The names do not resolve.
    pub async fn start(host: &'static str, agents: &[&str], flags: &[&str]) -> Result<Self> {
        let ports = free_ports(5)?;
        let mut cluster = Self {
            agents: Vec::new(),
            gateway: None,
            masters: Vec::new(),
            addresses: ports.iter().map(|port| format!("{host}:{port}")).collect(),
            host,
            dir: test_dir()?,
        };
        std::fs::write(cluster.path("ann.secret"), "a\n")?;
        let script = "caprock token create --new-cluster > master.token";
        cluster.output(script).await?;
        for id in 1..=3 {
            cluster.start_master(id, flags)?;
        }
        let mut script = "caprock context set test --masters $MASTERS && \
                          caprock login --data-dir master-1 --name admin"
            .to_owned();
        // Every other file of the tests gives `admin` its rights.
        if flags.contains(&"--acls={}") {
            script += " --admin";
        }
        cluster.until(&script, "admin").await;
        let script = "caprock token create --role agent --uses 9 > agent.token && \
                      caprock token create --role gateway > gateway.token";
        cluster.until(script, "").await;
        for name in agents {
            cluster.start_agent(name, &[])?;
        }
        let gateway = [
            format!("--masters={}", cluster.addresses[..3].join(",")),
            format!("--data-dir={}", cluster.path("gateway").display()),
        ];
        let address = &cluster.addresses[3];
        cluster.gateway = Some(cluster.spawn("gateway", "gateway", address, &gateway)?);
        for name in agents {
            let script = format!("caprock agent status {name}");
            cluster.until(&script, " active").await;
        }
        let script = "curl -qsgk --noproxy '*' https://$GATEWAY/version";
        cluster.until(script, "caprock_version").await;
        Ok(cluster)
    }

    /// Starts a master with the token in `master.token`. Master 4 listens at `$SPARE`.
    pub fn start_master(&mut self, id: usize, flags: &[&str]) -> Result<()> {
        let address = |id: usize| &self.addresses[if id > 3 { id } else { id - 1 }];
        let quorum = (1..=id.max(3)).map(|id| format!("{id}={}", address(id)));
        let name = format!("master-{id}");
        let mut arguments = vec![
            format!("--id={id}"),
            format!("--quorum={}", quorum.collect::<Vec<_>>().join(",")),
            format!("--data-dir={}", self.path(&name).display()),
            CREDENTIALS.to_owned(),
            ADMINISTRATORS.to_owned(),
        ];
        arguments.extend(flags.iter().map(ToString::to_string));
        let master = self.spawn("master", &name, address(id), &arguments)?;
        self.masters.push(master);
        Ok(())
    }

    /// Starts an agent with this host name.
    pub fn start_agent(&mut self, name: &str, flags: &[&str]) -> Result<()> {
        let mut arguments = vec![
            format!("--masters={}", self.addresses[..3].join(",")),
            format!("--work-dir={}", self.path(name).display()),
            format!("--hostname={name}"),
        ];
        if !flags.iter().any(|flag| flag.starts_with("--resources")) {
            arguments.push("--resources=cpus:4;mem:4096;disk:4096;ports:[31000-32000]".to_owned());
        }
        arguments.extend(flags.iter().map(ToString::to_string));
        let address = format!("{}:{}", self.host, free_ports(1)?[0]);
        let agent = self.spawn("agent", name, &address, &arguments)?;
        self.agents.push(agent);
        Ok(())
    }

    fn spawn(&self, role: &str, name: &str, address: &str, flags: &[String]) -> Result<Process> {
        let token = self.path(&format!("{role}.token"));
        let mut arguments = vec![
            role.to_owned(),
            format!("--listen={address}"),
            "--tls=require".to_owned(),
            format!("--join-token-file={}", token.display()),
        ];
        arguments.extend_from_slice(flags);
        let port = address.rsplit(':').next().unwrap_or_default().parse()?;
        Process::start(self.dir.path(), name, port, arguments)
    }

    /// Returns the path of a file in the directory in which scripts run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a shell script until it exits.
    pub async fn run(&self, script: &str) -> Result<Ended> {
        let prelude = r#"ME=$(id -un); caprock() { timeout 120 "$0" "$@"; }"#;
        let ann = "--principal ann --secret-file ann.secret --identity none \
                   --ca-file master-1/tls/authorities.pem";
        let mut shell = tokio::process::Command::new("sh");
        shell
            .args(["-c", &format!("{prelude}\n{script}")])
            .arg(std::path::absolute(binary())?)
            .current_dir(self.dir.path())
            .env("XDG_CONFIG_HOME", self.path("config"))
            .env_remove("CAPROCK_MASTERS")
            .env_remove("CAPROCK_IDENTITY")
            .env_remove("CAPROCK_CONTEXT")
            .env("CAPROCK_TIMEOUT", "30secs")
            .env("MASTERS", self.addresses[..3].join(","))
            .env("GATEWAY", &self.addresses[3])
            .env("SPARE", &self.addresses[4])
            .env("ANN", ann)
            .stdin(std::process::Stdio::null());
        let output = shell.output().await?;
        Ok(Ended {
            success: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a script that must succeed, and returns its standard output and standard error.
    pub async fn output(&self, script: &str) -> Result<String> {
        let ended = self.run(script).await?;
        let text = ended.stdout + &ended.stderr;
        ensure!(ended.success, "`{script}` failed: {text}");
        Ok(text)
    }

    /// Checks that a script succeeds and prints this text.
    pub async fn prints(&self, script: &str, expected: &str) -> Result<()> {
        let text = self.output(script).await?;
        ensure!(
            text.contains(expected),
            "`{script}`: no {expected:?} in {text}"
        );
        Ok(())
    }

    /// Checks that a script fails with this text, and suggests no recovery.
    pub async fn fails(&self, script: &str, expected: &str) -> Result<()> {
        let Ended {
            success,
            stdout,
            stderr,
        } = self.run(script).await?;
        let text = stdout + &stderr;
        ensure!(!success, "`{script}` succeeded: {text}");
        ensure!(
            text.contains(expected),
            "`{script}`: no {expected:?} in {text}"
        );
        ensure!(!text.contains("recover"), "`{script}`: {text}");
        Ok(())
    }

    /// Repeats a script until it succeeds and prints this text.
    pub async fn until(&self, script: &str, expected: &str) {
        eventually(script, async || {
            let printed = self.prints(script, expected).await;
            if printed.is_err() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            printed.map_err(|error| error.to_string())
        })
        .await;
    }
}

impl Drop for SecureCluster {
    /// Makes agents kill their tasks, so that the test leaves no process behind.
    fn drop(&mut self) {
        for agent in &mut self.agents {
            agent.shut_down_agent(AGENT_SHUTDOWN);
        }
    }
}
