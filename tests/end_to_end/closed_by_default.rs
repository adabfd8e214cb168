//! A cluster without flags about security allows nothing that has not been granted.

mod agents;
mod dev;
mod routes;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use caprock_local_cluster::{Certificates, Launcher, loopback};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::{binary, launcher};
use caprock_tests::{Process, eventually};
use tempfile::TempDir;
use tokio::process::Command;

use crate::command::Ended;

/// Masters with default settings. The login `ops` comes from the first one's data directory.
struct Masters {
    processes: Vec<Process>,
    certificates: Certificates,
    launcher: Launcher,
    dir: TempDir,
}

impl Masters {
    async fn start(count: usize, flags: &[&str]) -> Result<Self> {
        let (dir, ports) = (test_dir()?, free_ports(count)?);
        let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
        let certificates = Certificates::new(dir.path(), &addresses);
        certificates.form()?;
        let launcher = launcher(dir.path()).closed();
        let token = certificates.join_flag(caprock_tls::Role::Master);
        let specs = launcher.masters(&addresses, &addresses).into_iter();
        let processes = specs
            .zip(ports)
            .map(|(spec, port)| Process::launch(spec.args([&token]).args(flags), port));
        let masters = Self {
            processes: processes.collect::<Result<_>>()?,
            certificates,
            launcher,
            dir,
        };
        let login = ["login", "--data-dir=master-1", "--name=ops"];
        masters.until("ops", &login).await;
        Ok(masters)
    }

    fn addresses(&self) -> String {
        Vec::from_iter(self.processes.iter().map(Process::address)).join(",")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a command with the login in this directory.
    async fn run(&self, login: &str, arguments: &[&str]) -> Result<Ended> {
        let mut command = Command::new(std::path::absolute(binary())?);
        command
            .args(arguments)
            .current_dir(self.dir.path())
            .env("XDG_CONFIG_HOME", self.path("config"))
            .env("CAPROCK_MASTERS", self.addresses())
            .env("CAPROCK_IDENTITY", self.path(login))
            .env("CAPROCK_TIMEOUT", "30secs");
        ended(&mut command).await
    }

    /// Repeats a command until it succeeds, and returns its output.
    async fn until(&self, login: &str, arguments: &[&str]) -> String {
        eventually(&arguments.join(" "), async || {
            let ended = self.run(login, arguments).await?;
            ensure!(ended.success, ended.stderr);
            Ok(ended.stdout)
        })
        .await
    }

    /// Lets a user log in with a token from `ops`.
    async fn invite(&self, name: &str) -> Result<()> {
        let create = ["token", "create", "--role=operator", "--name", name];
        std::fs::write(self.path("user.token"), self.until("ops", &create).await)?;
        let login = ["login", "--join-token-file=user.token"];
        self.until(name, &login).await;
        Ok(())
    }
}

async fn ended(command: &mut Command) -> Result<Ended> {
    let output = command.output().await?;
    Ok(Ended {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Prepares a request that prints only its status, which is `000` without a response.
fn curl(url: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["-qsk", "--noproxy", "*", "--max-time", "40"]);
    command.args(["-o", "/dev/null", "-w", "%{http_code}", url]);
    command
}

async fn status(command: &mut Command) -> Result<String> {
    Ok(ended(command).await?.stdout)
}

#[tokio::test]
async fn only_a_login_from_a_data_directory_becomes_an_administrator() -> Result<()> {
    let mut masters = Masters::start(3, &[]).await?;
    masters.until("ops", &["team", "create", "blog"]).await;
    masters.invite("vera").await?;
    let add = ["team", "add", "blog", "vera", "--as=viewer"];
    masters.until("ops", &add).await;
    // The first master's directory has made the administrator, which the others must know too.
    masters.processes[0].kill();
    masters.until("ops", &["token", "list"]).await;
    masters.until("vera", &["agent", "list"]).await;
    let submit = [
        "job",
        "submit",
        "--team=default",
        "--name=a",
        "--command=id",
    ];
    for arguments in [&["token", "create", "--role=master"][..], &submit] {
        let Ended {
            success, stderr, ..
        } = masters.run("vera", arguments).await?;
        ensure!(
            !success && stderr.to_lowercase().contains("not authorized"),
            "{stderr}"
        );
    }
    masters.until("ops", &submit).await;
    Ok(())
}

#[tokio::test]
async fn every_master_decides_by_the_source_of_the_client() -> Result<()> {
    let masters = Masters::start(3, &["--open=127.0.0.2"]).await?;
    masters.invite("guest").await?;
    let guest = masters.path("guest/identity.pem");
    for master in &masters.processes {
        let url = |scheme| format!("{scheme}://{}/slaves", master.address());
        eventually("the open source reads the agents", async || {
            let status = status(curl(&url("http")).args(["--interface", "127.0.0.2"])).await?;
            ensure!(status == "200", status);
            Ok(())
        })
        .await;
        assert_eq!(status(&mut curl(&url("http"))).await?, "400");
        assert_eq!(status(&mut curl(&url("https"))).await?, "401");
        let mut claim = curl(&url("https"));
        claim.args(["-H", "Caprock-Open: 1", "--cert"]).arg(&guest);
        assert_eq!(status(&mut claim).await?, "403");
    }
    Ok(())
}

#[tokio::test]
async fn master_exits_and_names_the_remedy_if_nobody_could_use_it() -> Result<()> {
    let (dir, ports) = (test_dir()?, free_ports(3)?);
    let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
    let launcher = launcher(dir.path()).closed();
    let of_three = launcher.masters(&addresses, &addresses).remove(0);
    let alone = |id, flag: &str| launcher.master(id, addresses[0]).args([flag]);
    for (spec, remedy) in [
        (of_three.clone(), "caprock token create --new-cluster"),
        (
            of_three.args(["--open=10.0.0.0/8"]),
            "caprock token create --new-cluster",
        ),
        (alone(4, "--tls=allow"), "--open"),
        (alone(5, "--tls=off"), "--open"),
    ] {
        // An earlier case may have left its message in the log.
        std::fs::write(&spec.log, "")?;
        let mut master = Process::launch(spec, ports[0])?;
        ensure!(!master.ended().await.success());
        ensure!(master.log().contains(remedy), master.log());
    }
    Ok(())
}
