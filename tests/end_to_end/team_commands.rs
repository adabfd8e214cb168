//! The CLI in a cluster with teams: the selection of a team, and what users with passwords may do.

use anyhow::{Result, ensure};

use crate::secure_cluster::SecureCluster;

async fn cluster_with_admins(admins: &[&str], agents: &[&str]) -> Result<SecureCluster> {
    let acls = serde_json::json!({"role_bindings": [{"role": "admin", "principals": admins}]});
    let acls = format!("--acls={acls}");
    SecureCluster::start("127.0.0.1", agents, &[&acls]).await
}

#[tokio::test]
async fn service_moves_into_a_team_that_owns_its_host_and_reads_its_audit_trail() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &["node-a"]).await?;
    let script = r#"set -e
        caprock team create shop --users $ME && caprock team create blog --users $ME
        caprock team add shop ann --as admin
        caprock team add blog ann --as viewer
        echo '{name: db, cpus: 0.1, ports: 1, volumes: [{name: data, path: data, size: 10}],
            service: {min_healthy_time: 0s, routes: [shop.example.com]},
            command: "echo run >> data/runs; echo runs: $(wc -l < data/runs); exec sleep 999"
            }' > db.yaml
        caprock job submit --wait db.yaml"#;
    cluster.output(script).await?;
    cluster.until("caprock job logs db", "runs: 1").await;
    #[rustfmt::skip]
    let steps = [
        ("! caprock team update shop --hosts '*.example.com'", "caprock job move"),
        ("! caprock job move db@default shop $ANN", "authorized"),
        ("caprock job move db shop --wait", "moving to the team shop"),
        ("caprock team update shop --hosts '*.example.com' && caprock team show shop", "*.example"),
        ("sed s/shop.ex/www.ex/ db.yaml | (! caprock job submit --team blog -)", "another team"),
        ("caprock job plan db.yaml $ANN", "db@shop: unchanged"),
        ("caprock volume list $ANN", "jobs.db@shop.0.data"),
        ("caprock job list --submitter admin", "db"),
        ("caprock cluster audit --team shop --job db $ANN", "moved 1 to shop (db@shop)"),
        ("caprock cluster audit $ANN", "added ann to shop"),
        ("! caprock cluster audit --team shpo", "there is no team 'shpo'"),
        ("! caprock cluster audit --team blog $ANN", "admin"),
        ("caprock job submit --team blog --name once --command true --wait", "once@blog"),
        ("caprock team delete blog --yes && ! caprock team create blog", "--inherit"),
        ("caprock team create blog --inherit", "created"),
        ("caprock team create old && caprock team delete old --yes", "old"),
        ("caprock team create old && echo x | caprock secret set key --team old", "created"),
        ("caprock secret delete key --team old", "key"),
        ("caprock team delete old --yes && ! caprock team create old", "audit records"),
        ("caprock cluster audit --team old", "deleted old"),
    ];
    for (script, expected) in steps {
        cluster
            .prints(&format!("({script}) 2>&1"), expected)
            .await?;
    }
    cluster.until("caprock job logs db $ANN", "runs: 2").await;

    cluster
        .output("caprock team add blog ann --as admin")
        .await?;
    for (login, sees_predecessor) in [("", true), ("$ANN", false)] {
        let script = format!("caprock cluster audit --team blog {login}");
        let text = cluster.output(&script).await?;
        ensure!(text.contains("ann to blog as admin"), "{text}");
        ensure!(text.contains("once@blog"), "{text}");
        ensure!(text.contains("as viewer") == sees_predecessor, "{text}");
    }
    Ok(())
}

/// An admin could not learn who has run a command in a task (hashicorp/nomad#7759).
#[tokio::test]
async fn team_finds_the_sessions_kills_and_crashes_of_its_job() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &["node-a"]).await?;
    let script = "set -e
        caprock team create shop --users $ME && caprock team create blog --users $ME
        caprock team add shop ann --as admin
        caprock job submit $ANN --name web --command 'exec sleep 999'
        caprock job submit --team blog --name shaky --service --backoff 5m --command 'exit 8'
        caprock job submit $ANN --name shaky --service --backoff 5m --command 'exit 7'";
    cluster.output(script).await?;
    #[rustfmt::skip]
    let steps = [
        ("caprock task exec web.1.0.1 echo inside", "inside"),
        ("caprock cluster audit --job web $ANN", "ran a command in task web.1.0.1"),
        ("caprock task kill web.1.0.1 --yes", ""),
        ("caprock cluster audit --job web $ANN", "killed web.1.0.1"),
        ("caprock cluster events --job web $ANN", "killed task web.1.0.1"),
        ("caprock cluster events --job shaky@blog", "status 8"),
        ("caprock cluster events --job shaky $ANN", "status 7"),
    ];
    for (script, expected) in steps {
        cluster.until(script, expected).await;
    }
    for (script, foreign) in [
        ("caprock cluster events --job shaky $ANN", "status 8"),
        ("caprock cluster audit --team blog", "web.1.0.1"),
    ] {
        let text = cluster.output(script).await?;
        ensure!(!text.contains(foreign), "{text}");
    }
    Ok(())
}

#[tokio::test]
async fn member_without_root_mounts_only_the_directory_that_an_agent_lists() -> Result<()> {
    let mut cluster = cluster_with_admins(&["admin"], &[]).await?;
    let flags = ["--host-path-volumes=/usr/share", "--switch-user=false"];
    cluster.start_agent("node-a", &flags)?;
    let team = "caprock team create shop --users nobody && caprock team add shop ann";
    cluster.output(team).await?;
    cluster.until("caprock agent list", "node-a").await;
    for (path, expected) in [
        ("/usr/share", "succeeded"),
        ("/usr/share/misc", "mount '/usr/share' itself"),
        ("/usr", "--host-path-volumes"),
    ] {
        let job = format!("{{name: a, command: ls d/, volumes: {{host_path: {path}, path: d}}}}");
        let script = format!("echo '{job}' | caprock job submit $ANN --wait - 2>&1 || true");
        cluster.prints(&script, expected).await?;
    }
    Ok(())
}

/// The agent has no ACLs here, so only the masters hide the other team.
#[tokio::test]
async fn member_learns_who_has_the_gpus_and_what_fills_the_disk() -> Result<()> {
    let mut cluster = cluster_with_admins(&["admin"], &[]).await?;
    let resources = "--resources=cpus:4;mem:4096;gpus:8";
    cluster.start_agent("node-a", &[resources, "--attributes=rack:north"])?;
    let script = r#"set -e
        caprock team create shop --users $ME && caprock team create blog --users $ME
        caprock team add shop ann
        caprock quota set shop --limits gpus:4
        fill() { echo "head -c ${1}M /dev/urandom > data"; }
        caprock job submit $ANN --name old --wait --command "$(fill 2)"
        caprock job submit $ANN --name train --cpus 1 --gpus 2 \
            --command "$(fill 4); exec sleep 999"
        caprock job submit --team blog --name rank --cpus 1 --gpus 5 \
            --command "$(fill 8); exec sleep 999"
        caprock job submit $ANN --name huge --cpus 99 --command true
        caprock job submit $ANN --name shaky --service --backoff 5m --command 'seq 41 42; exit 1'"#;
    cluster.output(script).await?;
    let squeezed = |command: &str| format!("caprock {command} | tr -s ' '");
    let sizes = "caprock agent disk $ANN | awk '{ $2 = int($2 / 2) * 2; $3 = \"MB\"; print }'";
    for expected in [
        "node-a 8 MB tasks and volumes of others",
        "node-a 4 MB task train.2.0.1 team shop",
        "node-a 2 MB finished task old.1.0.1 team shop",
    ] {
        cluster.until(sizes, expected).await;
    }
    cluster
        .until("caprock job status shaky $ANN", "41\n  42")
        .await;
    #[rustfmt::skip]
    let steps = [
        ("usage --now $ANN", "train (job 2) shop ann 1 1 128 0 2"),
        ("usage --now $ANN", "(work of others) 1 128 0 5"),
        ("usage --now", "rank (job 3) blog admin 1 1 128 0 5"),
        ("agent disk node-a", "task rank.3.0.1 team blog"),
        ("team show shop $ANN", "quota gpus 2 of 4"),
        ("team list", "cpus 1, mem 128, gpus 5"),
        ("status $ANN", "gpus 7 of 8"),
        ("job status train $ANN", "2 GPUs"),
        ("agent status node-a $ANN", "attributes rack:north"),
        ("agent list $ANN", "rack:north"),
        (
            "job list --state queued,succeeded $ANN | awk '{ printf $2 \",\" }'",
            "NAME,old,huge,shaky,",
        ),
        ("job list --user stranger -o json", "[]"),
    ];
    for (command, expected) in steps {
        cluster.prints(&squeezed(command), expected).await?;
    }
    for command in ["usage --now", "agent disk", "team list"] {
        let text = cluster
            .output(&format!("caprock {command} -o json $ANN"))
            .await?;
        ensure!(!text.contains("blog") && !text.contains("rank"), "{text}");
    }
    let script = "set -e; caprock cluster open 192.0.2.1 --for mesos-agents --as nodes
        caprock cluster open 192.0.2.1 --for mesos-agents";
    cluster.output(script).await?;
    cluster.prints("caprock cluster openings", "nodes").await?;
    let script = r#"caprock settings set acls '{"run_tasks": []}'"#;
    cluster.fails(script, "neither 'role_bindings'").await?;
    cluster.output("caprock weight set spark 2").await?;
    for (role, warns) in [("shpo", true), ("blog", false), ("spark", false)] {
        let script = format!("caprock quota set {role} --limits gpus:8");
        let text = cluster.output(&script).await?;
        ensure!(text.contains("no team has") == warns, "{role}: {text}");
    }
    Ok(())
}

#[tokio::test]
async fn name_of_a_batch_job_means_the_own_one_in_every_command() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &["node-a"]).await?;
    let script = r#"set -e
        caprock team create shop --users $ME && caprock team add shop ann
        run() { caprock job submit --team shop --cpus 0.1 "$@"; }
        run $ANN --name train --command 'echo first > loss' --wait
        run $ANN --name train --command 'echo second > loss' --wait
        run --name train --command 'echo admin > loss; exec sleep 999'
        run --name solo --command 'echo alone; exec sleep 999'"#;
    cluster.output(script).await?;
    cluster
        .until("caprock task cp train@shop loss -", "admin")
        .await;
    cluster.until("caprock task logs 4 $ANN", "alone").await;
    #[rustfmt::skip]
    let steps = [
        ("caprock job list $ANN | tr -s ' '", "USER SUBMITTER"),
        ("caprock task cp $ANN train loss -", "second"),
        ("caprock task cp $ANN 1 loss -", "first"),
        ("caprock task kill train --yes $ANN", "train.2.0.1"),
        ("caprock job cancel train $ANN", "job 2 has already finished"),
        ("caprock job cancel --name train $ANN", "such as job 3"),
        ("caprock job cancel --state running $ANN", "jobs of others: 2, such as job 3"),
        ("caprock job cancel --user $ME $ANN", "no unfinished job matches"),
        ("! caprock job cancel solo $ANN", "from 'admin' needs its ID: write 4"),
        ("! caprock task kill solo --yes $ANN", "needs its ID"),
        ("! caprock task exec $ANN solo true", "needs its ID"),
        ("caprock job list --state running $ANN | awk '{ printf $1 }'", "ID34"),
        ("caprock job cancel --name train --submitter admin $ANN", "cancelled: 3"),
        ("caprock job cancel 4 $ANN", "cancelled: 4"),
        ("caprock job submit --team shop --cpus 99 --command true $ANN", "job 5"),
        ("caprock job cancel --state queued", "no unfinished job matches"),
        ("caprock job submit --team shop --cpus 99 --command true", "job 6"),
        ("caprock job cancel --state queued $ANN", "cancelled: 5\n"),
    ];
    for (script, expected) in steps {
        let script = format!("({script}) 2>&1");
        cluster.prints(&script, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn only_an_administrator_decides_the_confinement() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &["node-a"]).await?;
    let script = "caprock team create shop --users $ME && caprock team add shop ann --as admin";
    cluster.output(script).await?;
    let look = "--command 'grep NoNewPrivs /proc/self/status'";
    let job = |name: &str, flags: &str| {
        let submit = format!("caprock job submit --wait --name {name} {look} {flags}");
        format!("{submit} && caprock job logs {name} {flags}")
    };
    #[rustfmt::skip]
    let steps = [
        (job("a", "$ANN"), "NoNewPrivs:\t1"),
        (format!("caprock run $ANN --name b {look}"), "NoNewPrivs:\t1"),
        (job("c", ""), "NoNewPrivs:\t0"),
        ("! caprock team update shop --relax all $ANN".into(), "authorized"),
        ("caprock team update shop --relax privileges 2>&1 | grep -c PID || :".into(), "0"),
        (job("d", "$ANN"), "NoNewPrivs:\t0"),
        ("caprock team update shop --relax processes".into(), "PID file"),
        ("caprock team update default --relax none".into(), "PID file"),
        (job("e", ""), "NoNewPrivs:\t1"),
        ("caprock agent status node-a".into(), "confinement"),
    ];
    for (script, expected) in steps {
        cluster
            .prints(&format!("({script}) 2>&1"), expected)
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn names_mean_those_of_the_selected_team() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &["node-a"]).await?;
    let script = r#"set -e
        for team in shop blog; do
            caprock team create $team --users $ME
            echo $team | caprock secret set whose --team $team
            echo '{name: web, cpus: 0.1, secrets: {WHOSE: whose}, service: {min_healthy_time: 0s},
                command: "echo in $WHOSE; exec sleep 999"}' > web.yaml
            USER=stranger caprock job submit --team $team --wait web.yaml
        done
        caprock team add shop ann"#;
    cluster.output(script).await?;
    cluster.until("caprock job logs web $ANN", "in shop").await;
    cluster.until("caprock job logs web@blog", "in blog").await;
    #[rustfmt::skip]
    let successes = [
        ("caprock job status web $ANN", "(web@shop)"),
        ("USER=stranger caprock job plan web.yaml $ANN", "web@shop: unchanged"),
        ("caprock exec $ANN web echo inside", "inside"),
        ("caprock top $ANN", "shop"),
        ("USER=stranger caprock run $ANN --name hi --command 'echo hello'", "hello"),
        ("caprock reserve node-a --resources disk:10 --team shop", "reserved"),
        ("CAPROCK_TEAM=blog caprock task logs web", "in blog"),
        ("CAPROCK_TEAM=blog caprock job logs web --team shop", "in shop"),
        ("caprock explain task web --team blog", "web.2."),
        ("caprock service show web --team blog", "web.2."),
        ("caprock job list", "TEAM"),
        ("caprock status $ANN | grep '^ *jobs'", "unknown"),
        ("caprock status | grep '^ *jobs'", " ok "),
    ];
    for (script, expected) in successes {
        cluster.prints(script, expected).await?;
    }
    #[rustfmt::skip]
    let failures = [
        ("caprock exec web true", "write 'web@"),
        ("caprock job cancel web", "no job 'web'"),
        ("caprock job list --team nope", "there is no team 'nope'"),
        ("caprock run --team shop --role blog --name a --command true", "does not belong"),
        ("caprock run --team blog $ANN --name a --command true", "not a member"),
        ("caprock team add blog job:web@shop", "a job cannot be a member"),
        ("caprock team remove shop nobody ann", "ann in team shop: removed"),
    ];
    for (script, expected) in failures {
        cluster.fails(script, expected).await?;
    }
    cluster
        .output("caprock context set test --team blog")
        .await?;
    let events = "events --job web -o json";
    for list in [
        "job list",
        "secret list",
        "service list",
        "tasks",
        "top",
        events,
    ] {
        let text = cluster.output(&format!("caprock {list}")).await?;
        ensure!(
            text.contains("blog") && !text.contains("shop"),
            "{list}: {text}"
        );
    }
    let script = "caprock context set test --no-team && caprock job list";
    cluster.prints(script, "shop").await
}

#[tokio::test]
async fn password_gives_the_same_rights_as_a_certificate() -> Result<()> {
    for admins in [&["admin"][..], &["admin", "ann"]] {
        let is_admin = admins.contains(&"ann");
        let cluster = cluster_with_admins(admins, &[]).await?;
        let script = "caprock login --data-dir master-1 --name ann --identity ann";
        let login = cluster.output(script).await?;
        ensure!(login.contains("has no rights") != is_admin, "{login}");
        ensure!(
            login.contains("ACLs do not make 'ann'") != is_admin,
            "{login}"
        );
        for login in ["$ANN", "--identity ann"] {
            let script = format!("caprock quorum status {login}");
            cluster.prints(&script, "leader").await?;
            for (command, action) in [
                ("token create --role agent", "manage_tokens"),
                ("cert list", "manage_certificates"),
                ("snapshot save $(mktemp -u -p .)", "save_snapshots"),
                ("weight set a 2", "update_weights"),
                ("quorum transfer-leader", "manage_members"),
            ] {
                let script = format!("caprock {command} {login}");
                match is_admin {
                    true => cluster.prints(&script, "").await?,
                    false => cluster.fails(&script, action).await?,
                }
            }
        }
        // A member of a team has some rights, but not those that a data directory promises.
        let script = "caprock team create shop --users $ME && caprock team add shop eve && \
                      caprock login --data-dir master-1 --name eve --identity eve";
        let login = cluster.output(script).await?;
        ensure!(login.contains("ACLs do not make 'eve'"), "{login}");
        ensure!(!login.contains("has no rights"), "{login}");
        let script = "echo wrong > ann.secret; caprock quorum status $ANN";
        cluster
            .fails(script, "authentication as 'ann' failed")
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn login_warns_if_the_context_selects_a_team_that_the_user_has_left() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &[]).await?;
    let script = "caprock team create shop && caprock team create blog && \
                  caprock team add shop ben && caprock context set ben --masters $MASTERS";
    cluster.output(script).await?;
    let login = "caprock login --context ben --data-dir master-1 --name ben";
    cluster.prints(login, "now selects it").await?;
    let again = cluster.output(login).await?;
    ensure!(!again.contains("selects"), "{again}");
    let script = "caprock team remove shop ben && caprock team add blog ben";
    cluster.output(script).await?;
    cluster.prints(login, "context set ben --team blog").await
}

#[tokio::test]
async fn unbound_token_cannot_take_the_name_of_a_member() -> Result<()> {
    let cluster = cluster_with_admins(&["admin"], &[]).await?;
    let script = "caprock team create shop && caprock team add shop ben && \
                  caprock token create --role operator > any.token && \
                  caprock login --identity ben --join-token-file any.token --name ben";
    cluster.fails(script, "has rights in this cluster").await
}
