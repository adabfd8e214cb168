//! Templates, the destinations of downloads and the order of ports on real clusters.

use std::fs;

use anyhow::Result;
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::Cluster;
use serde_json::json;

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};
use crate::own_machines::on_own_machines;
use crate::secure_cluster::SecureCluster;

const ACLS: &str = r#"--acls={"role_bindings":[{"role":"admin","principals":["admin"]},
    {"role":"submitter","principals":["ann"],"users":["nobody"]}]}"#;

/// Prints checksums, so that the value appears in no file of the sandbox.
const JOB: &str = r#"
name: app
command: |
  test "$(head -n 1 app.conf)" = "\$host $PORT0 127.0.0.1 0 $MESOS_SANDBOX" &&
    test $PORT0 = $PORT_HTTP && ./check.sh &&
    ! env | grep caprock:template && tail -n 1 app.conf | cksum && echo "$URL" | cksum &&
    cat shared/copy in/a plain && sleep 900
named_ports: {http: auto, admin: auto}
fetch: {uri: ARCHIVE, destination: in/}
env: {URL: {template: "db://{{ secret.key }}"}}
files:
  check.sh:
    mode: 0750
    template: |
      #!/bin/sh
      test "$(stat -Lc %a check.sh app.conf | xargs)" = "750 400" &&
        echo {{ secret.key | url }} | grep -q %20%7B%7B%20
  plain: "{{ index }}\n"
  app.conf:
    template: |
      $host {{ port.http }} {{ address }} {{ index }} {{ sandbox }}
      {{ secret.key }}
volumes: {path: shared}
sidecars:
  - name: setup
    init: true
    command: test "$(cat port)" = $PORT_ADMIN && echo "$KEY" | cksum > shared/copy
    env: {KEY: {template: "{{ secret.other }}"}}
    files: {port: {template: "{{ port.admin }}"}}
service: {min_healthy_time: 0s}
"#;

#[tokio::test]
async fn templates_are_filled_in_and_their_secrets_appear_nowhere_else() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[ACLS]).await?;
    let archive = cluster.path("in.tgz").display().to_string();
    fs::write(cluster.path("app.yaml"), JOB.replace("ARCHIVE", &archive))?;
    cluster
        .fails("caprock job submit app.yaml", "caprock secret set key")
        .await?;
    let set = "echo fetched > a && tar czf in.tgz a && echo sesame-2 | caprock secret set other && \
               echo 'sesame {{ sandbox }}' | caprock secret set key";
    cluster.output(set).await?;
    cluster
        .fails(
            "caprock job submit --user nobody app.yaml $ANN",
            "use_secrets",
        )
        .await?;
    cluster.output("caprock job submit app.yaml --wait").await?;
    let expected = "for it in 'sesame {{ sandbox }}' 'db://sesame {{ sandbox }}' sesame-2; do \
                    echo \"$it\" | cksum; done; echo fetched; echo '{{ index }}'";
    let expected = cluster.output(expected).await?;
    cluster.until("caprock job logs app", &expected).await;
    cluster
        .fails("caprock secret delete other", "Job 1 uses")
        .await?;
    cluster
        .fails("caprock task cp app app.conf stolen", "app.conf")
        .await?;

    let shown = "mkdir shown && caprock snapshot save shown/backup > shown/save && \
                 for read in 'job plan app.yaml' 'job status app' tasks audit; do \
                 caprock $read -o json >> shown/reads || exit; done && \
                 grep -rlE 'sesame|c2VzYW1l' shown master-? node-a/meta node-a/slaves *.log; \
                 test $? = 1";
    cluster.output(shown).await?;

    let changed = "echo new | caprock secret set other 2>&1 | grep 'job restart app' && \
                   caprock job status app | grep \"'other' has changed\"";
    cluster.output(changed).await?;
    Ok(())
}

/// Resolves each file as Python and Node.js do, and reads the others from there.
const NEIGHBOURS: &str = r#"
name: app
user: nobody
command: |
  set -ex
  all="text conf/address key conf/secret"
  for file in $all; do
    real=$(realpath $file)
    test "$(stat -c %a:%U "$real")" = 400:nobody
    (cd "${real%/$file}" && ls > /dev/null && cat $all fetched > /dev/null)
  done
  test ! -L text; test ! -L conf/address; test "$(cat text)" = own
fetch: {uri: ARCHIVE}
files:
  text: own
  conf/address: {template: "{{ host_address }}"}
  key: {secret: key}
  conf/secret: {template: "{{ secret.key }}"}
"#;

#[tokio::test]
async fn files_keep_their_names_and_neighbours_and_secrets_stay_outside() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let served = cluster.path("served");
    let job = NEIGHBOURS.replace("ARCHIVE", &format!("{}/in.tgz", served.display()));
    fs::write(cluster.path("app.yaml"), job)?;
    let prepare = "mkdir -m 755 served && chmod o+x . && echo a | tee text > fetched && \
                   tar czf served/in.tgz text fetched && chmod a+r served/in.tgz && \
                   caprock team create shop --users nobody";
    cluster.output(prepare).await?;
    // The tasks of a team are confined, and those of the default team are not.
    for team in ["", "--team shop"] {
        let run = format!(
            "echo sesame | caprock secret set key {team} && \
             caprock job submit app.yaml --wait {team}"
        );
        cluster.output(&run).await?;
        let copy = |path: &str| format!("caprock task cp {team} app {path} -");
        cluster.prints(&copy("text"), "own").await?;
        cluster.prints(&copy("conf/address"), "127.0.0.1").await?;
        cluster.fails(&copy("conf/secret"), "conf/secret").await?;
    }
    let deleted = "grep -rq sesame node-a || echo deleted";
    cluster.until(deleted, "deleted").await;
    Ok(())
}

#[test]
fn templates_of_a_container_have_its_own_address_port_and_sandbox() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_templates::templates_of_a_container_have_its_own_address_port_and_sandbox";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let image = registry.push("app:1", &TestImage::busybox());
        let cluster = Cluster::start(1, 1).await?;
        let container = json!({
            "name": "app", "image": image,
            "command": r#"set -ex; test "$(cat /etc/app)" = "80 $HOST_PORT_HTTP $MESOS_SANDBOX"
                test "$HOST" = 127.0.0.1; grep -F "$OWN" /proc/net/fib_trie; test "$OWN" != $HOST"#,
            "env": {"OWN": {"template": "{{address}}"}, "HOST": {"template": "{{host_address}}"}},
            "files": {"/etc/app": {"template": "{{port.http}} {{host_port.http}} {{sandbox}}"}},
        });
        let mut alone = container.clone();
        alone["network"] = "bridge".into();
        alone["named_ports"] = json!({"http": "auto"});
        alone["container_ports"] = json!({"http": 80});
        let mut group = alone.clone();
        group["sidecars"] = container;
        group["sidecars"]["init"] = true.into();
        let mut script = alone.clone();
        script["command"] = "".into();
        let argument = json!({"template": "{{ port.http }} {{ sandbox }}"});
        script["args"] = json!(["-c", r#"/run.sh "$0""#, argument]);
        let text = "#!/bin/sh\ntest \"$1\" = \"80 $MESOS_SANDBOX\"\n";
        script["files"] = json!({"/run.sh": {"text": text, "mode": "0755"}, "a/page": "hello"});
        for spec in [alone, group, script] {
            let file = cluster.dir.path().join("job.json");
            fs::write(&file, spec.to_string())?;
            let ended = try_job(&cluster, &["submit", "--wait", &file.display().to_string()]);
            assert!(
                ended.status.success(),
                "{}: {}",
                stderr(&ended),
                job(&cluster, &["status", "app"])
            );
        }
        let masters = format!("--masters={}", cluster.addresses());
        let copied = caprock(&["task", "cp", "app.3.0.1", "a/page", "-", &masters]);
        assert_eq!(copied.stdout, b"hello", "{}", stderr(&copied));
        Ok(())
    })
}
