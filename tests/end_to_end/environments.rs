//! Runs the commands of `examples/environments/README.md` as they are written.

use anyhow::{Result, bail};

use crate::own_machines::on_own_machines;
use crate::terminal::{Desk, Terminal, blocks, repository};

async fn run_lines(terminal: &mut Terminal, block: &str) -> Result<String> {
    let mut output = String::new();
    for command in block.lines() {
        output += &terminal.run(command).await?;
    }
    Ok(output)
}

#[test]
fn nginx_and_postgresql_run_as_staging_and_production() -> Result<()> {
    // In a user namespace, the test would be root and have no other user for PostgreSQL.
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "environments::nginx_and_postgresql_run_as_staging_and_production";
    on_own_machines(name, async {
        let blocks = blocks("examples/environments/README.md")?;
        let blocks: Vec<&str> = blocks.iter().map(|(_, text)| text.as_str()).collect();
        let [dev, deploy, usage, changes] = blocks[..] else {
            bail!("the README has {} code blocks", blocks.len());
        };
        let mut desk = Desk::new()?;
        let (_cluster, export) = desk.cluster(dev).await?;
        let mut terminal = desk.terminal(&repository("examples/environments"))?;
        terminal.run(&export).await?;
        run_lines(&mut terminal, deploy).await?;
        let output = run_lines(&mut terminal, usage).await?;
        for expected in [
            "production instance 0 serves /cart\n",
            "production instance 1 serves /cart\n",
            "Active connections",
            "production\n100\n",
        ] {
            assert!(output.contains(expected), "{expected}: {output}");
        }

        let psql = "PGPASSWORD=my-production/db-password psql -At \
                    postgresql://shop@$(caprock service resolve db-production)/postgres";
        terminal
            .run(&format!("{psql} -c 'create table orders as select 17'"))
            .await?;
        run_lines(&mut terminal, changes).await?;
        let query = format!("{psql} -c 'table orders' -c 'show max_connections'");
        assert_eq!(terminal.run(&query).await?, "17\n50\n");
        for (password, status) in [
            ("changed", "200"),
            ("my-staging/admin-password", "401"),
            ("my-production/admin-password", "401"),
        ] {
            let request = format!(
                "curl -so /dev/null -w '%{{http_code}}' --user admin:{password} \
                 $(caprock service resolve web-staging --port admin)"
            );
            assert_eq!(terminal.run(&request).await?, status, "{password}");
        }
        Ok(())
    })
}
