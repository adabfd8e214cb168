//! Tests that an agent kills the processes of its tasks, and no others.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, Framework, eventually};

use crate::own_machines::{shell, with_own_processes};

/// Launches a task. Returns the PIDs of its launcher and its command, and a process that has the
/// task's environment and directory, like an operator who debugs it.
async fn task_and_visitor(
    framework: &mut Framework,
    dir: &Path,
    id: &str,
) -> Result<(String, String, Child)> {
    let notes = dir.join(id);
    let script = format!("echo $PPID $$ $PWD > {}; exec sleep 900", notes.display());
    framework.launch(id, &script).await?;
    framework.wait_for(id, TaskState::TaskRunning).await?;
    let text = eventually("the task's PIDs", async || {
        let text = fs::read_to_string(&notes)?;
        ensure!(text.ends_with('\n'), "incomplete");
        Ok(text)
    })
    .await;
    let mut words = text.split_whitespace().map(String::from);
    let mut next = || words.next().context("a word");
    let (launcher, command, sandbox) = (next()?, next()?, next()?);
    let variables = ["PWD", "OLDPWD", "MESOS_SANDBOX", "MESOS_DIRECTORY"];
    let mut visitor = Command::new("sleep");
    visitor.arg("900").current_dir(&sandbox);
    visitor.envs(variables.map(|name| (name, &sandbox)));
    Ok((launcher, command, visitor.spawn()?))
}

#[test]
fn visitors_of_a_sandbox_survive_the_death_of_a_launcher_and_a_reboot() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name =
        "agent_ownership::visitors_of_a_sandbox_survive_the_death_of_a_launcher_and_a_reboot";
    with_own_processes(name, async {
        for flags in [&["--launcher=linux"], &["--launcher=posix"]] {
            let mut cluster = Cluster::start(1, 0).await?;
            cluster.start_agent(flags)?;
            let dir = cluster.dir.path().to_owned();
            let mut framework = Framework::subscribe(cluster.target(), "visited").await?;

            let (launcher, command, mut first) =
                task_and_visitor(&mut framework, &dir, "a").await?;
            shell(&format!("kill -9 {launcher}"))?;
            framework.wait_for("a", TaskState::TaskFailed).await?;
            eventually("the command is killed", async || {
                ensure!(!Path::new("/proc").join(&command).exists(), "it runs");
                Ok(())
            })
            .await;

            let (launcher, command, mut second) =
                task_and_visitor(&mut framework, &dir, "b").await?;
            cluster.agents[0].kill();
            let boot_id = dir.join("boot_id");
            fs::write(&boot_id, format!("{flags:?}"))?;
            shell(&format!(
                "kill -9 {launcher} {command}; mount --bind {} /proc/sys/kernel/random/boot_id",
                boot_id.display()
            ))?;
            cluster.agents[0].start_again()?;
            framework.wait_for("b", TaskState::TaskGone).await?;
            shell("umount /proc/sys/kernel/random/boot_id")?;
            ensure!(
                first.try_wait()?.or(second.try_wait()?).is_none(),
                "{flags:?}"
            );
        }
        Ok(())
    })
}

#[test]
fn agent_on_a_copied_work_directory_kills_no_task_of_the_original() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "agent_ownership::agent_on_a_copied_work_directory_kills_no_task_of_the_original";
    with_own_processes(name, async {
        let mut cluster = Cluster::start(1, 0).await?;
        cluster.start_agent(&[])?;
        let dir = cluster.dir.path().to_owned();
        let mut framework = Framework::subscribe(cluster.target(), "copied").await?;
        let (_, command, _visitor) = task_and_visitor(&mut framework, &dir, "a").await?;
        // The task outlives its agent, and the files do not change during the copy.
        cluster.agents[0].kill();
        shell(&format!("cd {} && cp -a agent-1 copy", dir.display()))?;
        let mut second = Command::new(binary());
        second.args(["agent", "--listen=127.0.0.1:0", "--hostname=other"]);
        second.arg(format!("--masters={}", cluster.addresses()));
        let output = second.arg("--work-dir").arg(dir.join("copy")).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(errors.contains("is a copy of a work directory"), "{errors}");
        ensure!(Path::new("/proc").join(command).exists(), "it was killed");
        Ok(())
    })
}
