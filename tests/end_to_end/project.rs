//! Runs the commands of `examples/project/README.md` as they are written.

use anyhow::{Context, Result, ensure};

use crate::own_machines::on_own_machines;
use crate::terminal::{Desk, blocks, repository};

#[test]
fn second_job_reads_the_result_of_the_first() -> Result<()> {
    on_own_machines("project::second_job_reads_the_result_of_the_first", async {
        let (_, commands) = blocks("examples/project/README.md")?
            .pop()
            .context("no code")?;
        let mut desk = Desk::new()?;
        let (_cluster, export) = desk.cluster("caprock dev").await?;
        let mut terminal = desk.terminal(&repository("examples"))?;
        terminal.run(&export).await?;
        terminal.run("cp -r project ~ && cd ~/project").await?;
        // The second time, the directory contains the downloaded model.
        for _ in 0..2 {
            let mut output = String::new();
            for command in commands.lines() {
                output = terminal.run(command).await?;
            }
            ensure!(output == "y = 3.00x + 2.00\n", "{output}");
        }
        Ok(())
    })
}
