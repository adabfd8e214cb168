//! Simulates machines with their own addresses, as network namespaces joined by a bridge.
//! Everything lives in the test's namespaces, so the host's network is unaffected.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use caprock_local_cluster::{EVERYWHERE, Launcher, Process};
use caprock_tests::cluster::test_dir;
use caprock_tests::process::binary;
use tempfile::TempDir;

use crate::command::Ended;

const INSIDE: &str = "CAPROCK_TEST_INSIDE";

/// Reruns the named test in its own network and mount namespaces, in which it may create more.
///
/// Every test that uses the bridge needs this. A port mapping that it left on the host would divert
/// the connections of whichever test gets that port next.
pub fn on_own_machines(test: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
    rerun(test, &[], work)
}

/// Works like [`on_own_machines`], in a PID namespace too. No signal can leave it, and all its
/// processes exit with the test.
pub fn with_own_processes(test: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
    let namespace = ["--pid", "--fork", "--kill-child", "--mount-proc"];
    // The shell is PID 1, and reaps orphans.
    let init = ["sh", "-c", "\"$@\"; exit $?", "init"];
    rerun(test, &[namespace, init].concat(), work)
}

fn rerun(test: &str, more: &[&str], work: impl Future<Output = Result<()>>) -> Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        run("ip", &["link", "set", "lo", "up"])?;
        // This holds the names of namespaces, the leases of bridges and the lock of iptables.
        run("mount", &["-t", "tmpfs", "none", "/run"])?;
        let runtime = tokio::runtime::Runtime::new()?;
        return runtime.block_on(work);
    }
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--propagation", "private"]);
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command
        .args(more)
        .arg(std::env::current_exe()?)
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1");
    let output = command.output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    let passed = output.status.success() && stdout.contains("1 passed");
    ensure!(passed, "{stdout}\n{stderr}");
    Ok(())
}

/// A set of simulated machines, by name.
pub struct Machines {
    pub dir: TempDir,
    names: Vec<String>,
}

impl Machines {
    /// Creates machines with the addresses 10.7.0.1, 10.7.0.2 and so on.
    pub fn new(names: &[&str]) -> Result<Self> {
        run("ip", &["link", "add", "hub", "type", "bridge"])?;
        run("ip", &["link", "set", "hub", "up"])?;
        for (name, number) in names.iter().zip(1..) {
            let (out, address) = (format!("to-{name}"), format!("10.7.0.{number}/24"));
            run("ip", &["netns", "add", name])?;
            let peer = ["peer", "name", "eth0", "netns", name];
            let pair = [&["link", "add", &out, "type", "veth"][..], &peer].concat();
            run("ip", &pair)?;
            run("ip", &["link", "set", &out, "master", "hub", "up"])?;
            run("ip", &["-n", name, "addr", "add", &address, "dev", "eth0"])?;
            for link in ["lo", "eth0"] {
                run("ip", &["-n", name, "link", "set", link, "up"])?;
            }
        }
        Ok(Self {
            dir: test_dir()?,
            names: names.iter().map(ToString::to_string).collect(),
        })
    }

    /// Returns the machine's own address.
    pub fn ip(&self, name: &str) -> String {
        let place = self.names.iter().position(|known| known == name);
        let place = place.expect("a machine of this test");
        format!("10.7.0.{}", place + 1)
    }

    /// Returns a machine's data directory.
    pub fn disk(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts `caprock ARGUMENTS` on a machine.
    pub fn start(&self, name: &str, arguments: &[String]) -> Result<Process> {
        let launcher = Launcher::new(binary(), self.dir.path())
            .open_to(EVERYWHERE)
            .variable("CAPROCK_HOLD", "30secs");
        let mut spec = launcher.process(name).args(arguments);
        spec.wrap(&["ip", "netns", "exec", name]);
        spec.start()
    }

    /// Runs `caprock ARGUMENTS` on a machine, with the certificate in this directory, and waits for
    /// it. Dropping the future kills the command.
    pub fn ask(
        &self,
        name: &str,
        identity: &Path,
        arguments: &[&str],
    ) -> impl Future<Output = Result<Ended>> + use<> {
        let mut command = tokio::process::Command::new("ip");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command.args(["netns", "exec", name]).arg(binary());
        command.args(arguments).env("CAPROCK_IDENTITY", identity);
        async move {
            let output = command.output().await?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            Ok(Ended {
                success: output.status.success(),
                stdout: text(&output.stdout),
                stderr: text(&output.stderr),
            })
        }
    }
}

/// Runs a shell command that must succeed.
pub fn shell(script: &str) -> Result<()> {
    run("sh", &["-ec", script])
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments:?}: {stderr}");
    Ok(())
}
