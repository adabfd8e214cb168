//! `caprock dev` serves only the Unix user who has started it.

use anyhow::{Result, ensure};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::launcher;
use caprock_tests::{Process, eventually};

use super::{curl, status};

const INVOKER: u32 = 1;
const NEIGHBOUR: u32 = 65_534;

#[tokio::test]
async fn dev_refuses_other_users_and_web_pages() -> Result<()> {
    let (dir, port) = (test_dir()?, free_ports(1)?[0]);
    let launcher = launcher(dir.path())
        .closed()
        .variable("SUDO_UID", &INVOKER.to_string());
    let dev = launcher
        .process("dev")
        .args(["dev", "--masters=1", "--agents=0"])
        .args([format!("--port={port}"), launcher.data_dir_flag("dev")]);
    let mut dev = Process::launch(dev, port)?;
    let checked = check(port).await;
    // Killing the command would leave its master behind.
    dev.stop().await;
    checked
}

async fn check(port: u16) -> Result<()> {
    let url = |scheme| format!("{scheme}://127.0.0.1:{port}/jobs");
    eventually("the owner lists the jobs", async || {
        let status = status(&mut curl(&url("http"))).await?;
        ensure!(status == "200", status);
        Ok(())
    })
    .await;
    for (host, expected) in [("localhost", "200"), ("shoes.example", "403")] {
        for scheme in ["http", "https"] {
            let header = format!("Host: {host}:{port}");
            let status = status(curl(&url(scheme)).args(["-H", &header])).await?;
            ensure!(status == expected, "{scheme}://{host}: {status}");
        }
    }
    // Only root can act as other users.
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    for (user, scheme, expected) in [
        (INVOKER, "http", "200"),
        (NEIGHBOUR, "http", "400"),
        (NEIGHBOUR, "https", "401"),
    ] {
        let status = status(curl(&url(scheme)).uid(user).current_dir("/")).await?;
        ensure!(status == expected, "user {user} with {scheme}: {status}");
    }
    Ok(())
}
