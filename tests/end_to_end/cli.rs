//! Tests the command line as people and scripts use it.

mod teardown;

use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use anyhow::Result;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually};

use crate::secure_cluster::SecureCluster;

/// Runs the binary, and fails if it does not exit in time.
pub fn caprock(arguments: &[&str]) -> Output {
    Command::new("timeout")
        .arg("120")
        .arg(binary())
        .args(arguments)
        .output()
        .expect("the binary starts")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test]
async fn run_prints_the_output_and_exits_as_the_command_did() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let run = |command: &str| {
        let (masters, command) = (masters.clone(), format!("--command={command}"));
        tokio::task::spawn_blocking(move || {
            caprock(&["run", &masters, "--name=hello", &command, "--deadline=60s"])
        })
    };
    let good = run("echo out; echo err >&2").await?;
    assert!(good.status.success(), "{}", stderr(&good));
    assert_eq!(stdout(&good), "out\n");
    assert!(stderr(&good).contains("err\n"), "{}", stderr(&good));
    let bad = run("exit 3").await?;
    assert_eq!(bad.status.code(), Some(1), "{}", stderr(&bad));
    let reason = "hello.0: TASK_FAILED Command exited with status 3\n";
    assert!(stderr(&bad).contains(reason), "{}", stderr(&bad));
    let live = cluster
        .state()
        .await?
        .get_state
        .unwrap_or_default()
        .get_frameworks;
    assert!(
        live.unwrap_or_default().frameworks.is_empty(),
        "a framework was left behind"
    );
    Ok(())
}

#[test]
fn invalid_setting_has_the_exit_status_that_prevents_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("settings.toml");
    for (role, line, cause) in [
        ("master", "snapshot-dri = 'x'", "not a flag"),
        ("master", "id = 2\nquorum = '1=127.0.0.1:1'", "--id is 2"),
        ("gateway", "tls = require", "not valid TOML"),
        ("gateway", "log = 'caprock=loud'", "invalid --log"),
        ("agent", "gc-disk-headroom = 2", "between 0 and 1"),
        ("agent", "resources = 'cpus=4'", "invalid --resources"),
    ] {
        std::fs::write(&file, line)?;
        let output = caprock(&[role, &format!("--config={}", file.display())]);
        assert!(stderr(&output).contains(cause), "{}", stderr(&output));
        assert_eq!(output.status.code(), Some(2), "{line}");
    }
    Ok(())
}

#[test]
fn setting_that_is_checked_during_startup_prevents_a_restart_too() -> Result<()> {
    for (role, flag, status) in [
        ("agent", "--enforce-container-disk-quota", 2),
        ("agent", "--container-disk-watch-interval=0secs", 2),
        ("agent", "--oversubscribed-resources=gpus:1", 2),
        ("master", "--role-sorter=best", 2),
        ("master", "--acls={broken}", 2),
        ("master", "--tls-extra-names=a b", 2),
        ("master", "--credentials=/nonexistent/credentials", 1),
    ] {
        let dir = tempfile::tempdir()?;
        let kind = if role == "agent" { "work" } else { "data" };
        let place = format!("--{kind}-dir={}", dir.path().display());
        let output = caprock(&[role, "--listen=127.0.0.1:0", &place, flag]);
        let (name, said) = (flag.split('=').next().unwrap_or(flag), stderr(&output));
        assert!(said.contains(name), "{said}");
        assert_eq!(output.status.code(), Some(status), "{said}");
    }
    Ok(())
}

/// Covers `caprock exec` both in a script and interactively with a terminal.
#[tokio::test]
async fn exec_runs_a_command_where_the_task_runs() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let command = "--command=echo here > file; sleep 1000";
    let mut task = Command::new(binary());
    let mut task = task
        .args(["run", &masters, "--name=web", "--quiet", command])
        .spawn()?;
    let exec = |script: &str| caprock(&["exec", &masters, "web.0", "sh", "-c", script]);
    let output = eventually("the task", async || {
        let output = exec("cat file && echo bad >&2 && exit 3");
        match output.status.code() {
            Some(3) => Ok(output),
            _ => Err(stderr(&output)),
        }
    })
    .await;
    assert_eq!(
        (stdout(&output), stderr(&output)),
        ("here\n".into(), "bad\n".into())
    );
    let absent = caprock(&["exec", &masters, "nobody"]);
    assert!(
        stderr(&absent).contains("no running task 'nobody'"),
        "{}",
        stderr(&absent)
    );

    for (program, status) in [("no-such-program", 127), ("/etc/passwd", 126)] {
        let output = caprock(&["exec", &masters, "web.0", program]);
        assert_eq!(output.status.code(), Some(status), "{}", stderr(&output));
    }
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut unread = Command::new(binary());
    let unread = unread.args(["exec", &masters, "web.0", "yes"]);
    let output = unread.stdout(writer).output()?;
    assert_eq!((output.status.code(), &*stderr(&output)), (Some(141), ""));

    let program = binary().display().to_string();
    let script = "test -t 0 && read word && echo got $word && exit 4";
    let line = format!("{program} exec {masters} -it web.0 sh -c '{script}'");
    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut keyboard = terminal.stdin.take().expect("a pipe");
    keyboard.write_all(b"hello\n")?;
    let output = terminal.wait_with_output()?;
    assert_eq!(output.status.code(), Some(4), "{}", stdout(&output));
    assert!(
        stdout(&output).contains("got hello\r\n"),
        "{}",
        stdout(&output)
    );
    task.kill()?;
    task.wait()?;
    Ok(())
}

#[tokio::test]
async fn quorum_commands_show_and_transfer_leadership() -> Result<()> {
    // The test asserts who leads.
    let cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let leader = cluster.leader().await;
    let masters = format!("--masters={}", cluster.addresses());
    let output = caprock(&["quorum", "status", &masters, "-o", "json"]);
    assert!(output.status.success(), "{}", stderr(&output));
    let rows: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let rows = rows.as_array().expect("a list of members");
    assert_eq!(rows.len(), 3);
    let leaders: Vec<_> = rows.iter().filter(|r| r["role"] == "leader").collect();
    assert_eq!(leaders.len(), 1);
    assert_eq!(leaders[0]["member_id"], leader + 1);
    let to = (leader + 1) % 3 + 1;
    let output = caprock(&["quorum", "transfer-leader", &to.to_string(), &masters]);
    assert!(output.status.success(), "{}", stderr(&output));
    eventually("the chosen leader", async || {
        let now = cluster.leader().await;
        if now == to - 1 { Ok(()) } else { Err(now) }
    })
    .await;
    Ok(())
}

/// Regression test: the command used to fail immediately.
#[tokio::test]
async fn a_command_for_the_leader_waits_for_an_election() -> Result<()> {
    // Use slow timers, so that there is no leader yet when the command starts.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let masters = format!("--masters={}", cluster.addresses());
    cluster.kill_leader().await;
    let output = caprock(&["quorum", "transfer-leader", &masters, "--timeout=30secs"]);
    assert!(output.status.success(), "{}", stderr(&output));
    Ok(())
}

#[tokio::test]
async fn tables_and_json_list_the_same_agents() -> Result<()> {
    let cluster = Cluster::start(1, 2).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let json = caprock(&["agents", &masters, "-o", "json"]);
    let rows: serde_json::Value = serde_json::from_slice(&json.stdout)?;
    let table = stdout(&caprock(&["agents", &masters]));
    let rows = rows.as_array().expect("a list of agents");
    assert_eq!(rows.len(), 2);
    for row in rows {
        let id = row["id"].as_str().expect("an id");
        assert!(table.contains(id), "{id} is not in\n{table}");
    }
    Ok(())
}

#[test]
fn usage_errors_print_one_line_and_fail() -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?.to_string();
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("file");
    std::fs::write(&file, "x")?;
    let data = format!("--data-dir={}", dir.path().join("data").display());
    let nobody = format!("127.0.0.1:{}", caprock_tests::cluster::free_ports(1)?[0]);
    let cases: [(&[&str], &str); 4] = [
        (&["master", &format!("--listen={address}"), &data], &address),
        (
            &[
                "master",
                "--listen=127.0.0.1:0",
                &format!("--data-dir={}", file.display()),
            ],
            "file",
        ),
        (
            &["master", "--id=4", "--quorum=1=a:1,2=b:1,3=c:1", &data],
            "--id is 4",
        ),
        (
            &["agents", &format!("--masters={nobody}"), "--timeout=0secs"],
            &nobody,
        ),
    ];
    for (arguments, word) in cases {
        let output = caprock(arguments);
        let text = stderr(&output);
        assert!(!output.status.success(), "{arguments:?} succeeded");
        let lines: Vec<&str> = text
            .lines()
            .filter(|l| l.starts_with("caprock: "))
            .collect();
        assert_eq!(lines.len(), 1, "{arguments:?}: {text}");
        assert!(lines[0].contains(word), "{arguments:?}: {text}");
    }
    Ok(())
}

#[test]
fn closed_stdout_pipe_is_not_an_error() -> Result<()> {
    for arguments in [&["completions", "bash"][..], &["version"]] {
        let mut command = Command::new(binary());
        command.args(arguments).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        drop(child.stdout.take());
        let output = child.wait_with_output()?;
        assert!(output.status.success(), "{}", stderr(&output));
    }
    Ok(())
}

#[test]
fn a_data_directory_of_another_member_is_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = format!("--data-dir={}", dir.path().display());
    let port = caprock_tests::cluster::free_ports(1)?[0];
    let listen = format!("--listen=127.0.0.1:{port}");
    let arguments = vec![
        "master".to_owned(),
        "--id=1".to_owned(),
        listen,
        data.clone(),
    ];
    let logs = tempfile::tempdir()?;
    let mut first = caprock_tests::Process::start(logs.path(), "first", port, arguments)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin = caprock_client::Admin::new(first.address().parse().expect("an address"));
        eventually("the first member", async || {
            admin.status(&first.address()).await
        })
        .await;
        first.stop().await;
    });
    // The first member may have stopped before the cluster stored its opening.
    let open = "--open=127.0.0.0/8";
    let output = caprock(&["master", "--id=2", "--listen=127.0.0.1:0", open, &data]);
    assert!(!output.status.success());
    assert!(stderr(&output).contains("member 1"), "{}", stderr(&output));
    Ok(())
}

#[test]
fn completions_and_version_are_printed() {
    let script = stdout(&caprock(&["completions", "bash"]));
    assert!(script.contains("transfer-leader"));
    assert!(stdout(&caprock(&["version"])).starts_with("caprock "));
}

#[test]
fn binary_is_position_independent() -> Result<()> {
    // The kernel randomizes the address of an ELF file only if its type is ET_DYN.
    const ET_DYN: u16 = 3;
    let mut header = [0; 18];
    std::io::Read::read_exact(&mut std::fs::File::open(binary())?, &mut header)?;
    assert_eq!(u16::from_ne_bytes([header[16], header[17]]), ET_DYN);
    Ok(())
}

#[tokio::test]
async fn command_without_a_quorum_says_that_there_is_no_leader() -> Result<()> {
    // With the long hold of other tests, the CLI would give up before the master responds.
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &["--hold=1s"]).await?;
    // Only the first master remains, so the last one that a command tries is down.
    cluster.masters.truncate(1);
    let script = "! caprock job list --timeout 1s";
    cluster.until(script, "the cluster has no leader").await;
    Ok(())
}
