//! Runs the commands of `examples/guestbook/README.md` as they are written.

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;

use crate::own_machines::on_own_machines;
use crate::terminal::{Desk, Terminal, blocks, repository};

/// Waits until the client has printed ten more lines with this greeting and no other.
async fn greeted(client: &Terminal, greeting: &str) {
    let before = client.output().lines().count();
    eventually(greeting, async || {
        let text = client.output();
        let lines: Vec<&str> = text.lines().skip(before).collect();
        let matching = lines.iter().rev().take_while(|it| it.starts_with(greeting));
        let last = lines.last().map(ToString::to_string);
        (matching.count() >= 10).then_some(()).ok_or(last)
    })
    .await;
}

#[test]
fn every_example_has_a_test() -> Result<()> {
    for entry in std::fs::read_dir(repository("examples"))? {
        let name = entry?.file_name().to_string_lossy().replace('-', "_");
        if name == "README.md" {
            continue;
        }
        let is_run = include_str!("main.rs").contains(&format!("mod {name};"));
        // script/suites/examples runs those whose programs take long to install.
        let long_tests = include_str!("../../python/tests/batch_examples.py");
        let is_run = is_run || long_tests.contains(&format!("def test_{name}"));
        let is_run = is_run || repository(&format!("tests/examples/test_{name}.py")).exists();
        let on_site = include_str!("../site/test_drills.py");
        let is_run = is_run || on_site.contains(&format!("def test_{name}"));
        ensure!(is_run, "add a test module that runs examples/{name}");
    }
    Ok(())
}

#[test]
fn client_sees_no_failure_during_an_update_a_rollback_a_drain_and_a_failover() -> Result<()> {
    let name =
        "guestbook::client_sees_no_failure_during_an_update_a_rollback_a_drain_and_a_failover";
    on_own_machines(name, async {
        let (mut desk, example) = (Desk::new()?, repository("examples/guestbook"));
        let blocks = blocks("examples/guestbook/README.md")?;
        let blocks: Vec<&str> = blocks.iter().map(|(_, text)| text.as_str()).collect();
        let [dev, deploy, client_commands, changes, restart] = blocks[..] else {
            anyhow::bail!("the README has {} code blocks", blocks.len());
        };
        let (cluster, export) = desk.cluster(dev).await?;
        let (mut terminal, mut client) = (desk.terminal(&example)?, desk.terminal(&example)?);
        terminal.run(&export).await?;
        for command in deploy.lines() {
            terminal.run(command).await?;
        }
        let ports = terminal.run("caprock service resolve web").await?;
        let ports: std::collections::BTreeSet<&str> = ports.lines().collect();
        ensure!(ports.len() == 3, "instances share a port: {ports:?}");
        client.type_in(&format!("{export}\n{client_commands}"))?;
        greeted(&client, "Hello").await;

        for command in changes.lines() {
            terminal.run(command).await?;
            let is_updated = command.contains("Welcome");
            greeted(&client, if is_updated { "Welcome" } else { "Hello" }).await;
        }
        cluster.wait_for("exited with").await;
        let agents = terminal.run("caprock agents").await?;
        let drained = agents.lines().find(|line| line.contains(" drained "));
        ensure!(drained.context(agents.clone())?.contains(".localhost"));
        let text = client.output();
        let failures: Vec<&str> = text.lines().filter(|it| it.contains("FAILED")).collect();
        assert_eq!(failures, [""; 0], "of {} requests", text.lines().count());

        // The new database task finds the entries in the volume, so no guest number is used twice.
        terminal.run(restart).await?;
        greeted(&client, "Hello").await;
        let text = client.output();
        let numbers = text.lines().filter_map(|line| line.split_once(", guest "));
        let numbers: Vec<u64> = numbers.filter_map(|(_, it)| it.parse().ok()).collect();
        assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
        Ok(())
    })
}
