//! Runs the commands of docs/operating/first-cluster.md as they are written, with the package's
//! setup script, configuration files and units. All machines share one working directory, as if
//! the reader had copied the tokens.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_tests::cluster::LASTING_LEADER_VARIABLES;
use caprock_tests::eventually;
use caprock_tests::process::binary;

use crate::own_machines::{Machines, with_own_processes};
use crate::program::Program;
use crate::terminal::{blocks, repository};

const MACHINES: [&str; 4] = ["m1", "m2", "m3", "laptop"];
const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

struct Site {
    /// The process that holds the namespaces of each machine.
    booted: BTreeMap<&'static str, Program>,
    machines: Machines,
}

impl Site {
    async fn boot() -> Result<Self> {
        let machines = Machines::in_subnet("10.0.0", &MACHINES)?;
        let mut booted = BTreeMap::new();
        for name in MACHINES {
            let mut boot = Command::new("nsenter");
            boot.arg(format!("--net=/run/netns/{name}"))
                .args(["unshare", "--mount", "--uts", "bash"])
                .arg(repository("tests/end_to_end/first_cluster.sh"))
                .args([machines.disk(name), binary().canonicalize()?])
                .arg(repository("packaging"));
            let log = machines.dir.path().join(format!("{name}.log"));
            let machine = Program::start(&mut boot, log)?;
            eventually("the machine to boot", async || match machine.output() {
                output if output.contains("booted") => Ok(()),
                output => Err(output),
            })
            .await;
            booted.insert(name, machine);
        }
        Ok(Self { booted, machines })
    }

    /// Runs a script whose every command must succeed, and returns its output.
    async fn run(&self, name: &str, script: &str) -> Result<String> {
        let machine = self.booted.get(name).context("an unknown machine")?;
        let script = format!("exec 2>&1; cd \"$0\"\n{script}");
        let output = tokio::process::Command::new("nsenter")
            .arg(format!("--target={}", machine.child.id()))
            .args(["--net", "--mount", "--uts", "timeout", "180"])
            .args(["bash", "-e", "-o", "pipefail", "-c", &script])
            .arg(self.machines.dir.path())
            .env_clear()
            .envs([("PATH", PATH), ("USER", "reader")])
            .env("HOME", self.machines.disk(name).join("home"))
            .envs([("CAPROCK_TIMEOUT", "30secs"), ("CAPROCK_HOLD", "30secs")])
            .env("CAPROCK_MAX_GAP", "45secs")
            .envs(LASTING_LEADER_VARIABLES)
            .output()
            .await?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "on {name}: {script}\n{text}");
        Ok(text)
    }

    async fn follow_the_page(&self) -> Result<()> {
        for (_, block) in blocks("docs/operating/first-cluster.md")? {
            let place = block.lines().next().and_then(|it| it.strip_prefix("# On "));
            let place = place.with_context(|| format!("no machine is named: {block}"))?;
            for name in place
                .split([',', ' '])
                .filter(|it| !matches!(*it, "" | "and"))
            {
                let output = self.run(name, &block).await?;
                for (_, shown) in block.lines().filter_map(|it| it.split_once("# prints: ")) {
                    ensure!(output.contains(shown), "no '{shown}' in:\n{output}");
                }
            }
        }
        let jobs = self.run("laptop", "caprock job list").await?;
        ensure!(jobs.contains("shop") && !jobs.contains("blog"), "{jobs}");
        let script = "! caprock job cancel web@blog && ! caprock token create --role agent && \
                      ! caprock agents --identity none && caprock exec web.1.0 id -un";
        let output = self.run("laptop", script).await?;
        ensure!(output.ends_with("shop\n"), "{output}");
        let rehearse = "sudo caprock snapshot rehearse /var/lib/caprock/snapshots/*.snapshot";
        let report = self.run("m1", rehearse).await?;
        ensure!(report.contains("CA: restored"), "{report}");
        Ok(())
    }
}

#[test]
fn first_cluster_page_works_as_written() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "first_cluster::first_cluster_page_works_as_written";
    with_own_processes(name, async {
        let site = Site::boot().await?;
        let result = site.follow_the_page().await;
        if result.is_err() {
            eprintln!("{}", site.run("m1", "tail -n 20 */caprock-*.log").await?);
        }
        result
    })
}
