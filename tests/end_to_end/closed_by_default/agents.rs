//! An agent with default settings follows the rules of the masters, and knows its executors and
//! tasks.

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{OPEN, loopback};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::event;
use caprock_proto::mesos::v1::{CommandInfo, ExecutorInfo, TaskInfo};
use caprock_tests::cluster::free_ports;
use caprock_tests::framework::{command_task, info};
use caprock_tests::scheduler::{accept, launch};
use caprock_tests::wire::WireScheduler;
use caprock_tests::{Process, eventually};
use caprock_tls::Role;
use serde_json::json;

use super::{Masters, curl, status};

const PASSWORDS: &str =
    r#"--credentials=[{"principal":"ops","secret":"pw"},{"principal":"vera","secret":"pw"}]"#;

/// An executor that subscribes without its token, again whenever its stream ends, and logs its
/// events.
const EXECUTOR: &str = r#"test -n "$MESOS_EXECUTOR_AUTHENTICATION_TOKEN" || exit 1
    call='{"type":"SUBSCRIBE","subscribe":{},"executor_id":{"value":"e"},"framework_id":{"value":'
    while [ -e "$EVENTS" ]; do
        curl -qsN --noproxy '*' --json "$call\"$MESOS_FRAMEWORK_ID\"}}" \
            "http://$MESOS_AGENT_ENDPOINT/api/v1/executor" >> "$EVENTS"
        sleep 0.1
    done"#;

/// Starts an agent, with a token unless it has this value of `--open`.
async fn start_agent(masters: &Masters, open: Option<&str>) -> Result<Process> {
    let port = free_ports(1)?[0];
    let spec = (masters.launcher).agent("agent", loopback(port), &masters.addresses());
    let mut spec = spec.args([
        "--launcher=posix",
        "--resources=cpus:4;mem:2048;disk:1024",
        "--executor-reregistration-timeout=15secs",
    ]);
    if let Some(sources) = open {
        spec.environment.push((OPEN.to_owned(), sources.to_owned()));
    } else {
        masters.certificates.invite(Role::Agent, 1).await?;
        spec = spec.args([masters.certificates.join_flag(Role::Agent)]);
    }
    Process::launch(spec, port)
}

/// Waits until the agent's `/flags` answers a caller with this status.
async fn expect(agent: &Process, scheme: &str, options: &[&str], expected: &str) {
    let url = format!("{scheme}://{}/flags", agent.address());
    eventually(&format!("{expected} for {options:?}"), async || {
        let found = status(curl(&url).args(options)).await?;
        ensure!(found == expected, found);
        Ok(())
    })
    .await;
}

/// Creates a team whose tasks run as the user of this test.
async fn create_team(masters: &Masters, name: &str) {
    let users = format!("--users={}", info("").user);
    let create = ["team", "create", name, "--relax=all", &users];
    masters.until("ops", &create).await;
}

async fn submit(masters: &Masters, job: serde_json::Value) -> Result<()> {
    std::fs::write(masters.path("job.json"), job.to_string())?;
    let submit = ["job", "submit", "--wait", "--deadline=60s", "job.json"];
    let submitted = masters.run("ops", &submit).await?;
    ensure!(submitted.success, "{job}: {}", submitted.stderr);
    Ok(())
}

/// Launches [`EXECUTOR`] in the default team.
async fn launch_executor(masters: &Masters) -> Result<WireScheduler> {
    let mut framework = info("tokenless");
    framework.checkpoint = Some(true);
    let address = masters.addresses();
    let subscribe =
        async || WireScheduler::subscribe(&address, MediaType::Json, framework.clone()).await;
    let mut scheduler = eventually("the subscription", subscribe).await;
    let offers = scheduler.event(event::Type::Offers, |_| {}).await?.offers;
    let offer = offers.context("no offers")?.offers.remove(0);
    let events = masters.path("events");
    std::fs::write(&events, "")?;
    let executor = ExecutorInfo {
        executor_id: "e".into(),
        command: Some(CommandInfo {
            value: Some(format!("EVENTS='{}'; {EXECUTOR}", events.display())),
            ..CommandInfo::default()
        }),
        ..ExecutorInfo::default()
    };
    let task = TaskInfo {
        command: None,
        executor: Some(executor),
        ..command_task("t", "", &offer)
    };
    let mut call = accept(&offer, vec![launch(vec![task])]);
    // The rest of the agent is for the jobs of the test.
    let filters = call.accept.as_mut().context("no ACCEPT")?;
    filters.filters.get_or_insert_default().refuse_seconds = Some(600.0);
    let answer = scheduler.call(call).await?;
    ensure!(answer.status == 202, "{}", answer.text());
    subscribed(masters, 1).await;
    Ok(scheduler)
}

/// Waits until the executor has subscribed this often, and has not been told to shut down.
async fn subscribed(masters: &Masters, times: usize) {
    eventually("the executor's subscription", async || {
        let events = std::fs::read_to_string(masters.path("events"))?;
        let count = events.matches("\"SUBSCRIBED\"").count();
        ensure!(count == times && !events.contains("SHUTDOWN"), events);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn agent_follows_the_acls_and_the_passwords_of_the_masters() -> Result<()> {
    let mut masters = Masters::start(1, &[PASSWORDS]).await?;
    let mut agent = start_agent(&masters, None).await?;
    expect(&agent, "https", &["-u", "ops:pw"], "200").await;
    expect(&agent, "https", &["-u", "ops:wrong"], "401").await;
    expect(&agent, "https", &["-u", "vera:pw"], "403").await;

    masters.invite("ann").await?;
    let acls = json!({"role_bindings": [{"role": "admin", "principals": ["ops", "ann"]}]});
    let [ann, ben] = ["ann", "ben"].map(|name| masters.path(name).join("identity.pem"));
    let [ann, ben] = [ann, ben].map(|path| path.display().to_string());
    masters.invite("ben").await?;
    expect(&agent, "https", &["--cert", &ann], "403").await;
    let set = ["settings", "set", "acls", &acls.to_string()];
    masters.until("ops", &set).await;
    expect(&agent, "https", &["--cert", &ann], "200").await;

    masters.processes[0].kill();
    expect(&agent, "https", &["-u", "ops:pw"], "200").await;
    agent.stop().await;
    agent.start_again()?;
    expect(&agent, "https", &["--cert", &ann], "200").await;
    // Only the masters know whether a team gives this login any rights.
    expect(&agent, "https", &["--cert", &ben], "503").await;
    Ok(())
}

#[tokio::test]
async fn task_of_another_team_cannot_pose_as_an_executor_with_the_same_user() -> Result<()> {
    let masters = Masters::start(1, &[]).await?;
    let _agent = start_agent(&masters, None).await?;
    let open = [
        "cluster",
        "open",
        "127.0.0.1",
        "--for=frameworks",
        "--as=ops",
    ];
    masters.until("ops", &open).await;
    create_team(&masters, "blog").await;
    let scheduler = launch_executor(&masters).await?;
    let call = json!({
        "type": "SUBSCRIBE", "subscribe": {},
        "framework_id": {"value": scheduler.framework_id}, "executor_id": {"value": "e"},
    });
    let command = format!(
        "test $(curl -qs -m 10 --noproxy '*' -o /dev/null -w '%{{http_code}}' --json '{call}' \
         http://$MESOS_AGENT_ENDPOINT/api/v1/executor) = 401"
    );
    let job = json!({"name": "other", "team": "blog", "command": command});
    submit(&masters, job).await?;
    subscribed(&masters, 1).await;
    Ok(())
}

#[tokio::test]
async fn task_without_an_identity_looks_up_only_the_services_of_its_team() -> Result<()> {
    let masters = Masters::start(1, &[]).await?;
    let _agent = start_agent(&masters, None).await?;
    for team in ["shop", "blog"] {
        create_team(&masters, team).await;
        let service = json!({
            "name": "db", "team": team, "command": "exec sleep 600", "named_ports": {"sql": "auto"},
            "service": {"min_healthy_time": "0s"},
        });
        submit(&masters, service).await?;
    }
    let command = r#"url=${CAPROCK_DISCOVERY%% *}
        get() { curl -qs --noproxy '*' -o /dev/null -w '%{http_code} ' "$1"; }
        found=$(get "$url/db"; get "$url/db@blog"; get "${url%/services*}/jobs")
        test "$found" = "200 404 403 ""#;
    let job = json!({"name": "client", "team": "shop", "command": command});
    submit(&masters, job).await
}

#[tokio::test]
async fn task_with_an_identity_outside_the_opening_asks_the_masters_over_tls() -> Result<()> {
    let masters = Masters::start(1, &["--open=192.0.2.0/24"]).await?;
    let _agent = start_agent(&masters, None).await?;
    let command = r#"curl -qsf --noproxy '*' -H "@$CAPROCK_TOKENS/header" \
        --cacert "$CAPROCK_TOKENS/ca.pem" "$CAPROCK_DISCOVERY""#;
    let job = json!({"name": "a", "user": info("").user, "identity": true, "command": command});
    submit(&masters, job).await
}

/// Closes a cluster whose agent has joined through the wide opening, and has no token.
async fn close_around_agent(keeps_flag: bool) -> Result<()> {
    let masters = Masters::start(1, &["--open=127.0.0.0/8"]).await?;
    let mut agent = start_agent(&masters, Some("127.0.0.0/8")).await?;
    let _scheduler = launch_executor(&masters).await?;
    let open = [
        "cluster",
        "open",
        "127.0.0.1",
        "--for=frameworks",
        "--as=ops",
    ];
    masters.until("ops", &open).await;
    if !keeps_flag {
        // The previous release needed no flag, and stored no rules.
        agent.stop().await;
        agent.spec.environment.retain(|(name, _)| name != OPEN);
        std::fs::remove_file(masters.path("agent/cluster-rules"))?;
        agent.start_again()?;
        subscribed(&masters, 2).await;
    }
    expect(&agent, "http", &[], "200").await;
    let close = ["cluster", "close", "127.0.0.0/8"];
    masters.until("ops", &close).await;
    expect(&agent, "http", &[], "401").await;
    let job = json!({"name": "after", "user": info("").user, "command": "true"});
    submit(&masters, job).await?;
    subscribed(&masters, if keeps_flag { 2 } else { 3 }).await;
    Ok(())
}

#[tokio::test]
async fn agent_without_a_certificate_or_a_flag_gets_one_and_keeps_its_executor() -> Result<()> {
    close_around_agent(false).await
}

#[tokio::test]
async fn gateway_without_a_flag_gets_a_certificate_only_through_the_opening() -> Result<()> {
    let masters = Masters::start(1, &["--open=127.0.0.0/8"]).await?;
    let start = |name: &str| {
        let (launcher, port) = (&masters.launcher, free_ports(1)?[0]);
        let spec = launcher.gateway(name, loopback(port), &masters.addresses());
        Process::launch(spec.args([launcher.data_dir_flag(name)]), port)
    };
    let _gateway = start("old")?;
    eventually("the gateway's certificate", async || {
        let listed = masters.run("ops", &["cert", "list"]).await?.stdout;
        ensure!(listed.contains("gateway"), listed);
        Ok(())
    })
    .await;
    let close = ["cluster", "close", "127.0.0.0/8"];
    masters.until("ops", &close).await;
    let mut late = start("late")?;
    ensure!(!late.ended().await.success());
    let log = std::fs::read_to_string(masters.path("late.log"))?;
    ensure!(log.contains("token create --role gateway"), log);
    Ok(())
}

#[tokio::test]
async fn agent_with_its_own_opening_is_closed_with_the_cluster() -> Result<()> {
    close_around_agent(true).await
}
