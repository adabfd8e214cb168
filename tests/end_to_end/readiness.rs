//! Only ready instances are listed, and the others say why they are not.

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Net, Signal, free_addresses};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Process, eventually, wire};
use serde_json::{Value, json};

use crate::jobs::job;

/// Redirects to a closed port, or responds with 503 while the file in its argument exists.
const SERVER: &str = "
import http.server, os, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(503 if os.path.exists(sys.argv[1]) else 301)
        self.send_header('Location', 'http://127.0.0.1:1/')
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', int(os.environ['PORT0'])), Handler).serve_forever()
";

fn submit(cluster: &Cluster, spec: &Value) -> Result<()> {
    let file = cluster.dir.path().join("job.json");
    std::fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.display().to_string()]);
    Ok(())
}

/// Waits until a field of the first instance of `web` contains this text, and returns the instance.
async fn shows(cluster: &Cluster, field: &str, text: &str) -> Value {
    eventually(text, async || {
        let run = job(cluster, &["status", "web"])["runs"][0].clone();
        ensure!(run[field].to_string().contains(text), "{run}");
        Ok(run)
    })
    .await
}

/// Waits until every master lists this many instances of `web`.
async fn lists(cluster: &Cluster, count: usize) {
    for master in &cluster.masters {
        eventually("the ready instances", async || {
            let answer = wire::get(&master.address(), "/services/web").await?;
            let service: Value = serde_json::from_slice(&answer.body)?;
            ensure!(
                service["instances"].as_array().map(Vec::len) == Some(count),
                "{service}"
            );
            Ok(())
        })
        .await;
    }
}

#[tokio::test]
async fn redirect_passes_a_check_and_a_kill_names_the_failure() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let sick = cluster.dir.path().join("sick");
    let health = json!({"http": "/health", "interval": "500ms", "grace": "1m"});
    let web = json!({"name": "web", "ports": 1, "files": {"server.py": SERVER},
        "command": format!("exec python3 server.py {}", sick.display()),
        "service": {"health": health}});
    submit(&cluster, &web)?;
    shows(&cluster, "ready", "true").await;
    std::fs::write(&sick, "")?;
    shows(&cluster, "message", "/health returned HTTP 503").await;
    // The successor is within its grace period.
    let run = shows(&cluster, "unready_message", "/health returned HTTP 503").await;
    assert_eq!(run["unready_reason"], "starting");
    Ok(())
}

#[tokio::test]
async fn checks_without_restart_withdraw_an_instance_and_keep_it_running() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let file = |name: &str| cluster.dir.path().join(name);
    let health = |name: &str| {
        let command = format!("! cat {}", file(name).display());
        json!({"command": command, "interval": "200ms", "failures": 1, "restart": false})
    };
    let front = json!({"name": "front", "command": "exec sleep 900", "health": health("front")});
    let web = json!({"name": "web", "command": "exec sleep 900", "sidecars": [front],
        "service": {"health": health("main")}});
    submit(&cluster, &web)?;
    let id = shows(&cluster, "ready", "true").await["id"].clone();
    for (name, reason) in [("main", "check_failing"), ("front", "sidecar_failing")] {
        std::fs::write(file(name), "no database\n")?;
        let run = shows(&cluster, "unready_message", "status 1: no database").await;
        assert_eq!(run["unready_reason"], reason);
        lists(&cluster, 0).await;
        std::fs::remove_file(file(name))?;
        assert_eq!(shows(&cluster, "ready", "true").await["id"], id);
        lists(&cluster, 1).await;
    }
    Ok(())
}

#[tokio::test]
async fn check_of_a_job_with_secrets_does_not_show_its_output() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let file = cluster.dir.path().join("password");
    std::fs::write(&file, "hunter2")?;
    let (file, masters) = (file.display().to_string(), cluster.addresses());
    crate::command::output(&[
        "secret",
        "set",
        "db",
        "--file",
        &file,
        "--masters",
        &masters,
    ])
    .await?;
    let web = json!({"name": "web", "command": "exec sleep 900", "secrets": {"PASSWORD": "db"},
        "service": {"health": {"command": "echo $PASSWORD; exit 7", "grace": "1m"}}});
    submit(&cluster, &web)?;
    let run = shows(&cluster, "unready_message", "exited with status 7").await;
    assert!(!run.to_string().contains("hunter2"), "{run}");
    Ok(())
}

#[tokio::test]
async fn every_master_omits_the_instance_of_a_silent_agent_until_it_answers() -> Result<()> {
    let cluster = Cluster::start(3, 2).await?;
    let web = json!({"name": "web", "command": "exec sleep 900", "every_agent": true,
        "service": {}});
    submit(&cluster, &web)?;
    lists(&cluster, 2).await;
    cluster.agents[0].signal(Signal::STOP);
    lists(&cluster, 1).await;
    let all = wire::get(&cluster.masters[0].address(), "/services/web?all").await?;
    assert!(all.text().contains("no_contact"), "{}", all.text());
    cluster.agents[0].signal(Signal::CONT);
    lists(&cluster, 2).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_follower_serves_dns_only_while_the_others_have_no_leader() -> Result<()> {
    let (net, listen, proxies) = (Net::default(), free_addresses(3)?, free_addresses(3)?);
    let (mut cluster, ports) = (
        Cluster::start_masters(test_dir()?, &[], &[])?,
        free_ports(3)?,
    );
    let masters = cluster.launcher().masters(&listen, &proxies);
    for (place, master) in masters.into_iter().enumerate() {
        net.serve(&master.name, proxies[place], listen[place])
            .await?;
        let dns = format!("--dns-listen=127.0.0.2:{}", ports[place]);
        let master = master.args([dns]).args(LASTING_LEADER);
        let master = Process::launch(master, listen[place].port())?;
        net.know(master.pid().context("it runs")?, &master.name);
        cluster.masters.push(master);
    }
    cluster.start_agent(&[])?;
    cluster.wait_for_agents(1).await;
    submit(
        &cluster,
        &json!({"name": "web", "command": "exec sleep 900", "service": {}}),
    )?;
    lists(&cluster, 1).await;
    let cut = cluster.follower().await;
    let (others, port) = ([(cut + 1) % 3, (cut + 2) % 3], ports[cut].to_string());
    let dig = async |texts: [&str; 2]| {
        eventually(texts[0], async || {
            let mut dig = tokio::process::Command::new("dig");
            let output = dig
                .args(["@127.0.0.2", "-p", &port, "web.jobs.caprock"])
                .output()
                .await?;
            let output = String::from_utf8_lossy(&output.stdout);
            ensure!(texts.iter().all(|text| output.contains(text)), "{output}");
            Ok(())
        })
        .await;
    };
    for other in others {
        let [one, two] = [cut, other].map(|place| &cluster.masters[place].name);
        net.change(one, two, |rules| rules.cut = true);
        net.change(two, one, |rules| rules.cut = true);
    }
    dig(["status: SERVFAIL", "ANSWER: 0"]).await;
    others
        .iter()
        .for_each(|other| cluster.masters[*other].kill());
    dig(["flags: qr rd;", "ANSWER: 1"]).await;
    Ok(())
}
