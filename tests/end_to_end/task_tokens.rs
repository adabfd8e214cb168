//! The tokens of tasks on a cluster with `--tls require` and two teams.

use std::fs;

use anyhow::{Context, Result, ensure};
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{Environment, TaskState};
use caprock_tests::cluster::free_ports;
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::{Value, json};

use crate::command::Ended;
use crate::jobs::job;
use crate::own_machines::on_own_machines;
use crate::secure_cluster::SecureCluster;

const ACLS: &str = r#"--acls={"role_bindings":[{"role":"admin","principals":["admin"]}]}"#;
const VAULT: &str = "https://vault.example.com";
const CURL: &str = "curl -s --cacert master-1/tls/authorities.pem";

/// Starts a cluster in which the teams `shop` and `blog` share a user, and each has a service `db`.
/// `ann` is a member of `shop`.
async fn start() -> Result<SecureCluster> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[ACLS]).await?;
    let ports = free_ports(8)?.into_iter().map(|it| format!("{it}-{it}"));
    let ports = ports.collect::<Vec<_>>().join(",");
    let resources = format!("--resources=cpus:4;mem:4096;ports:[{ports}]");
    cluster.start_agent("node-a", &[&resources])?;
    for team in ["shop", "blog"] {
        let create = format!("caprock team create {team} --users $ME");
        cluster.output(&create).await?;
        let db = json!({"name": "db", "team": team, "ports": 1,
            "command": format!("printf {team} > index.html; exec busybox httpd -f -p $PORT0"),
            "service": {"min_healthy_time": "0s", "routes": format!("{team}.example.com")}});
        submit(&cluster, &db.to_string(), "").await?;
    }
    cluster.output("caprock team add shop ann").await?;
    Ok(cluster)
}

async fn submit(cluster: &SecureCluster, file: &str, login: &str) -> Result<String> {
    fs::write(cluster.path("job.yaml"), file)?;
    let script = format!("caprock job submit --wait job.yaml {login}");
    cluster.output(&script).await
}

/// Starts the service `app` of `shop`, which prints its token directory and the address of `db`.
async fn start_app(cluster: &SecureCluster) -> Result<()> {
    let manual = include_str!("../../docs/guides/discovery.md");
    let lookup = manual.lines().find(|it| it.starts_with("for limit in"));
    let lookup = lookup.context("the loop of the manual")?;
    let app = json!({"name": "app", "team": "shop", "service": {"min_healthy_time": "0s"},
        "identity": {"ttl": "10s", "audiences": {"vault": VAULT}},
        "command": format!("echo $CAPROCK_TOKENS; {lookup}; echo \"db=$db\"; exec sleep 900")});
    submit(cluster, &app.to_string(), "$ANN").await?;
    link_tokens(cluster).await;
    Ok(())
}

/// Waits until `app` has found `db`, and links its token directory as `tokens`.
async fn link_tokens(cluster: &SecureCluster) {
    let script = "caprock job logs app@shop > out && grep ^db= out && \
                  ln -sfn $(grep ^/ out) tokens && test -e tokens/token";
    cluster.until(script, "db=127.0.0.1:").await;
}

/// Returns a script that sends a request with a token, and prints the body and the status.
fn request(token: &str, arguments: &str) -> String {
    let header = format!("-H \"Authorization: Bearer $(cat {token})\"");
    format!("{CURL} -w ' status=%{{http_code}}' {header} {arguments}")
}

/// Waits until a token that is issued after this call works at a master.
async fn wait_for_renewal(cluster: &SecureCluster, master: &str) -> Result<()> {
    cluster.output("cat tokens/token > previous").await?;
    let lookup = request("tokens/token", &format!("https://{master}/services/db"));
    let script = format!("! cmp -s previous tokens/token && {lookup}");
    cluster.until(&script, "status=200").await;
    Ok(())
}

async fn run_pyjwt(cluster: &SecureCluster, token: &str, audience: &str) -> Result<Ended> {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/verify_token.py");
    let script =
        format!("$CAPROCK_TEST_PYTHON {program} $GATEWAY tokens/ca.pem {token} {audience}");
    cluster.run(&script).await
}

async fn verify(cluster: &SecureCluster, token: &str) -> Result<Value> {
    let ended = run_pyjwt(cluster, token, VAULT).await?;
    ensure!(ended.success, ended.stderr);
    Ok(serde_json::from_str(&ended.stdout)?)
}

#[tokio::test]
async fn token_allows_only_discovery_in_its_team_and_only_while_its_task_runs() -> Result<()> {
    let cluster = start().await?;
    let app = json!({"name": "app", "command": "true", "identity": {"all_teams": true}});
    let refused = submit(&cluster, &app.to_string(), "$ANN")
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("administrator"), "{refused}");
    // The default lifetime, so that no refusal below is due to expiry.
    let app = json!({"name": "app", "identity": {"audiences": {"vault": VAULT}},
        "command": "echo $CAPROCK_TOKENS; exec sleep 900", "service": {"min_healthy_time": "0s"}});
    submit(&cluster, &app.to_string(), "$ANN").await?;
    let copy = "dir=$(caprock job logs app $ANN) && test -n \"$dir\" && cp -r $dir copied";
    cluster.until(copy, "").await;

    let url = format!("https://{}", cluster.masters[1].address());
    let own = request("copied/token", &format!("{url}/services/db"));
    cluster.until(&own, r#""team":"shop""#).await;
    for path in ["services", "services?format=traefik"] {
        let list = request("copied/token", &format!("https://$GATEWAY/{path}"));
        let list = cluster.output(&list).await?;
        assert!(list.contains("shop") && !list.contains("blog"), "{list}");
    }
    for (token, arguments, status) in [
        ("token", "/services/db@blog", 404),
        ("vault.jwt", "/services/db", 401),
        ("token", "/jobs", 401),
        ("token", "/jobs -d {}", 401),
        ("token", "/secrets", 401),
        ("token", "/state", 401),
        ("token", "/events", 401),
    ] {
        let script = request(&format!("copied/{token}"), &format!("{url}{arguments}"));
        cluster.prints(&script, &format!("status={status}")).await?;
    }

    let shown = "mkdir shown && caprock snapshot save shown/backup > shown/save && \
                 for read in 'job status app@shop' tasks audit; do \
                 caprock $read -o json >> shown/reads || exit; done && \
                 grep -rlF -e $(cut -d. -f3 copied/token) -- shown master-? node-a/meta \
                 node-a/containers node-a/slaves *.log; test $? = 1";
    cluster.output(shown).await?;
    cluster.prints("caprock secret list -o json", "[]").await?;
    let delete = "caprock secret delete caprock:signing-keys";
    cluster.fails(delete, "invalid secret name").await?;

    cluster.output("caprock job cancel app $ANN").await?;
    cluster.until(&own, "its task is not running").await;
    cluster.until("test -z \"$(ls node-a/secrets)\"", "").await;
    Ok(())
}

#[tokio::test]
async fn job_submits_jobs_only_if_its_team_allows_it_and_gets_rs256_tokens() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[ACLS]).await?;
    cluster.start_agent("node-a", &[])?;
    let teams = "caprock team create blog --users $ME && \
                 caprock team create shop --users $ME --relax all";
    cluster.output(teams).await?;
    let binary = std::path::absolute(caprock_tests::process::binary())?;
    let driver = |arguments: &str| {
        let command = format!(
            "unset XDG_CONFIG_HOME; HOME=$PWD \
             {} job submit --name step --command true {arguments} 2>&1; \
             cut -d. -f1 $CAPROCK_TOKENS/vault.jwt | base64 -d; true",
            binary.display()
        );
        let identity = json!({"audiences": {"vault": VAULT}, "algorithm": "RS256"});
        json!({"name": "driver", "team": "shop", "identity": identity, "command": command})
    };
    let output_of = async |arguments: &str| {
        submit(&cluster, &driver(arguments).to_string(), "").await?;
        cluster.output("caprock job logs driver@shop").await
    };
    let refused = output_of("").await?;
    ensure!(
        refused.contains("--jobs-submit-jobs") && refused.contains("RS256"),
        refused
    );
    cluster
        .output("caprock team update shop --jobs-submit-jobs")
        .await?;
    output_of("--team blog").await?;
    let foreign = "caprock job list --all --team blog -o json";
    cluster.prints(foreign, "[]").await?;
    output_of("--wait").await?;
    cluster
        .prints("caprock job status step@shop", "succeeded")
        .await?;
    cluster
        .prints("caprock job list --all --submitter admin", "step")
        .await?;
    let keys = format!("{CURL} https://$GATEWAY/.well-known/jwks.json");
    cluster.prints(&keys, "RS256").await?;
    cluster.prints("caprock secret list -o json", "[]").await
}

#[tokio::test]
async fn tokens_are_renewed_and_verified_across_failures_and_a_rotation() -> Result<()> {
    if std::env::var("CAPROCK_TEST_PYTHON").is_err() {
        caprock_process::prerequisites::skip(
            "CAPROCK_TEST_PYTHON names no Python (see script/test)",
        );
        return Ok(());
    }
    let mut cluster = start().await?;
    start_app(&cluster).await?;
    let first = verify(&cluster, "tokens/vault.jwt").await?;
    let user = cluster.output("printf $ME").await?;
    assert_eq!(first["sub"], format!("shop:app:{user}"));
    let names = ["team", "job", "task_id"].map(|claim| first[claim].clone());
    assert_eq!(names, ["shop", "app", "app.3.0.1"]);
    let refused = run_pyjwt(&cluster, "tokens/token", VAULT).await?;
    assert!(
        refused.stderr.contains("InvalidAudience"),
        "{}",
        refused.stderr
    );
    cluster.output("cat tokens/token > first").await?;

    let leader = "caprock quorum status | grep -w leader";
    let leader = cluster.output(leader).await?;
    let mut masters = cluster.masters.iter();
    let leader = masters.position(|it| leader.contains(&it.address()));
    let leader = leader.context("a leader")?;
    let survivor = cluster.masters[(leader + 1) % 3].address();
    cluster.masters[leader].kill();
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    wait_for_renewal(&cluster, &survivor).await?;
    cluster.masters[leader].start_again()?;

    // The old key still signs for a quarter of this time.
    let rotate = "caprock cert rotate-ca --keep-old 40secs";
    cluster.until(rotate, "").await;
    eventually("a token of the new key", async || {
        let claims = verify(&cluster, "tokens/vault.jwt").await?;
        ensure!(claims["kid"] != first["kid"] && claims["task_id"] == first["task_id"]);
        Ok(())
    })
    .await;
    // Only a token whose key is still published is refused for its expiry.
    let expired = request("first", &format!("https://{survivor}/services/db"));
    cluster.prints(&expired, "has expired").await?;

    cluster.masters.iter_mut().for_each(|it| it.kill());
    for master in &mut cluster.masters {
        master.start_again()?;
    }
    wait_for_renewal(&cluster, &survivor).await
}

#[tokio::test]
async fn task_that_started_after_the_snapshot_keeps_its_identity_after_a_restore() -> Result<()> {
    let mut cluster = start().await?;
    start_app(&cluster).await?;
    let replace = "caprock snapshot save backup && caprock task kill app.3.0.1 --yes";
    cluster.output(replace).await?;
    let running = "caprock job status app@shop -o json";
    cluster.until(running, "app.3.0.2").await;
    cluster.until("! test -e tokens/token", "").await;
    link_tokens(&cluster).await;

    cluster.masters.iter_mut().for_each(|it| it.kill());
    let members = cluster.masters.iter().zip(1..);
    let members = members.map(|(it, id)| format!("{id}={}", it.address()));
    let quorum = members.collect::<Vec<_>>().join(",");
    let restore = format!(
        "epoch=$(date +%s); for id in 1 2 3; do rm -r master-$id && caprock snapshot restore \
         backup --id $id --quorum {quorum} --epoch $epoch --data-dir master-$id || exit; done"
    );
    cluster.output(&restore).await?;
    for master in &mut cluster.masters {
        master.start_again()?;
    }
    cluster.until(running, "app.3.0.2").await;
    wait_for_renewal(&cluster, &cluster.masters[0].address()).await
}

#[tokio::test]
async fn traefik_routes_for_all_teams_with_renewed_tokens() -> Result<()> {
    let Ok(traefik) = std::env::var("CAPROCK_TEST_TRAEFIK") else {
        caprock_process::prerequisites::skip(
            "CAPROCK_TEST_TRAEFIK is not set; script/test installs it",
        );
        return Ok(());
    };
    let cluster = start().await?;
    let recipe = include_str!("../../examples/routing/traefik.yaml")
        .replace(
            "exec traefik",
            &format!("echo $CAPROCK_TOKENS; exec {traefik}"),
        )
        .replace("http: 31980", "http: auto")
        .replace("{all_teams: true}", "{all_teams: true, ttl: 10s}");
    submit(&cluster, &recipe, "").await?;
    let proxy = "$(caprock service resolve traefik --port http)";
    let get = |host| format!("curl -fs -H 'Host: {host}.example.com' {proxy}");
    cluster.until(&get("shop"), "shop").await;
    cluster.until(&get("blog"), "blog").await;

    let copy = "cat $(caprock job logs traefik | grep ^/)/token > first";
    cluster.output(copy).await?;
    let hidden = "cut -d. -f3 first > signature; \
                  ! grep -rlsF -f signature node-a/slaves /proc/[0-9]*/cmdline | grep .";
    cluster.output(hidden).await?;
    let lookup = request("first", "https://$GATEWAY/services");
    cluster.until(&lookup, "has expired").await;
    let db = json!({"name": "late", "team": "shop", "ports": 1,
        "command": "printf late > index.html; exec busybox httpd -f -p $PORT0",
        "service": {"min_healthy_time": "0s", "routes": "late.example.com"}});
    submit(&cluster, &db.to_string(), "$ANN").await?;
    cluster.until(&get("late"), "late").await;
    Ok(())
}

#[test]
fn containers_and_sidecars_get_their_own_renewed_tokens() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "task_tokens::containers_and_sidecars_get_their_own_renewed_tokens";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let image = registry.push("app:1", &TestImage::busybox());
        let cluster = Cluster::start(1, 1).await?;
        let command = |task: &str| {
            format!(
                r#"set -e; cd $CAPROCK_TOKENS; first=$(cat token); if touch new; then exit 1; fi
                echo $first | cut -d. -f2 | tr _- /+ | base64 -d | grep '"task_id":"{task}"'
                while [ "$(cat token)" = "$first" ]; do sleep 0.2; done; test -s token"#
            )
        };
        let sidecar = json!({"name": "plain", "init": true, "command": command("b.2.0.1.plain")});
        let jobs = [("a", 1, json!([])), ("b", 2, sidecar)].map(|(name, id, sidecars)| {
            json!({"name": name, "image": image, "user": "nobody", "identity": {"ttl": "10s"},
                "command": command(&format!("{name}.{id}.0.1")), "time_limit": "50s",
                "sidecars": sidecars})
        });
        let file = cluster.dir.path().join("jobs.json");
        fs::write(&file, json!(jobs).to_string())?;
        job(&cluster, &["submit", "--wait", &file.display().to_string()]);
        Ok(())
    })
}

#[tokio::test]
async fn framework_gets_neither_an_identity_nor_the_signing_key() -> Result<()> {
    let issuer = "https://caprock.example.com/prod";
    let cluster = Cluster::start_with(1, 1, &[&format!("--token-issuer={issuer}")]).await?;
    let file = cluster.dir.path().join("job.yaml");
    let command = "test -s $CAPROCK_TOKENS/token";
    let spec = json!({"name": "a", "identity": true, "command": command});
    fs::write(&file, spec.to_string())?;
    job(&cluster, &["submit", "--wait", &file.display().to_string()]);
    let provider = wire::get(&cluster.addresses(), "/.well-known/openid-configuration").await?;
    let provider: Value = serde_json::from_slice(&provider.body)?;
    assert_eq!(provider["issuer"], issuer);
    assert_eq!(
        provider["jwks_uri"],
        format!("{issuer}/.well-known/jwks.json")
    );

    let mut framework = Framework::subscribe(cluster.target(), "reader").await?;
    let grant = json!({"team": "default", "job": "a", "job_id": 1, "user": "a", "ttl_ms": 10_000});
    // An agent that does not know identities asks for the second reference in the same way.
    for (id, name, problem) in [
        ("key", "caprock:signing-keys".to_owned(), "no secret"),
        ("grant", format!("caprock:identity:{grant}"), "only a job"),
    ] {
        let secret = json!({"type": "REFERENCE", "reference": {"name": name}});
        let variables = json!({"variables": [{"name": "A", "type": "SECRET", "secret": secret}]});
        let environment = Environment::from_json(variables.to_string().as_bytes())?;
        let launched = framework.launch_made(|offer| {
            let mut task = command_task(id, "true", offer);
            task.command.get_or_insert_default().environment = Some(environment.clone());
            task
        });
        launched.await?;
        let status = framework.wait_for(id, TaskState::TaskFailed).await?;
        assert!(status.message().contains(problem), "{status:?}");
    }
    Ok(())
}
