//! Runs the commands of `examples/mpi/README.md` as they are written.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::own_machines::on_own_machines;
use crate::terminal::{Desk, blocks, repository};

#[test]
fn mpi_program_runs_as_a_gang_on_three_agents() -> Result<()> {
    if !Path::new("/usr/bin/mpicc.mpich").exists() {
        caprock_process::prerequisites::skip("MPICH is not installed");
        return Ok(());
    }
    on_own_machines("mpi::mpi_program_runs_as_a_gang_on_three_agents", async {
        let blocks = blocks("examples/mpi/README.md")?;
        let [(_, dev), (_, commands)] = &blocks[..] else {
            anyhow::bail!("the README has {} code blocks", blocks.len());
        };
        let mut desk = Desk::new()?;
        let (_cluster, export) = desk.cluster(dev).await?;
        let mut terminal = desk.terminal(&repository("examples"))?;
        terminal.run(&format!("{export} TMPDIR=$HOME")).await?;
        terminal.run("cp -r mpi ~ && cd ~/mpi").await?;
        let mut output = String::new();
        for command in commands.lines() {
            output = terminal.run(command).await?;
        }
        ensure!(
            output.contains("pi is 3.14159265, computed by 3 ranks"),
            "{output}"
        );
        // On separate machines, a rank could not enter the sandbox of task 0.
        let program = r#"#!/bin/sh\n[ . -ef "$MESOS_SANDBOX" ] && echo own sandbox\n"#;
        terminal
            .run(&format!("printf '{program}' > build/pi"))
            .await?;
        for command in commands.lines().filter(|it| it.starts_with("caprock")) {
            output = terminal.run(command).await?;
        }
        ensure!(output.matches("own sandbox").count() == 3, "{output}");
        Ok(())
    })
}
