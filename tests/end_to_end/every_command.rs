//! Every command of the CLI, against a cluster with `--tls require` whose agents have host names.
//! A new command needs a line in [`CASES`].

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use caprock_tests::cluster::LASTING_LEADER;

use crate::command::output;
use crate::secure_cluster::SecureCluster;
use Case::{Fails, Prints, StartSpareMaster, Until};

/// A shell script and the text that it must print. [`SecureCluster`] lists the variables that it
/// can use.
enum Case {
    Prints(&'static str, &'static str),
    /// Repeated until it succeeds and prints the text.
    Until(&'static str, &'static str),
    Fails(&'static str, &'static str),
    StartSpareMaster,
}

/// The commands without a case. The test cluster itself runs the first two. The others need their
/// own clusters, and have their own tests.
const WITHOUT_CASE: [&str; 5] = ["master", "gateway", "dev", "bench", "migrate"];

/// The cases run in this order on one cluster.
#[rustfmt::skip]
const CASES: &[Case] = &[
    Prints("caprock version", "caprock"),
    Prints("caprock version -o json", "\"mesos_api\""),
    Prints("caprock completions bash", "transfer-leader"),
    Prints("caprock man pages && ls pages", "caprock.1"),
    Prints("caprock context set ann --masters $MASTERS $ANN", "saved"),
    Prints("caprock context list", "password of ann"),
    Prints("caprock context use test", "test"),
    Prints("caprock context remove ann --yes", "deleted"),
    Prints("caprock token create --role operator > bob.token", ""),
    Prints("caprock login --identity bob --join-token-file bob.token --name bob", "bob"),
    Prints("caprock token create --role agent > unused.token && caprock token list", "agent"),
    Prints("caprock token revoke $(cat unused.token)", ""),
    Prints("caprock cert list", "bob"),
    Prints("caprock cert revoke operator/bob", ""),
    Until("! caprock agent list --identity bob", "not logged in"),
    Prints("caprock logout --identity bob", "logged out"),
    Until("caprock cluster status", "3 of 3 voters up"),
    Prints("caprock quorum status", "leader"),
    Prints("caprock quorum status $ANN", "leader"),
    Prints("caprock token list $ANN", ""),
    Prints("caprock whoami $ANN", "ann"),
    Prints("CAPROCK_TOKEN=given caprock token print --identity none", "given"),
    Prints("caprock settings set offer-timeout 10mins", "command"),
    Prints("caprock settings show offer-timeout", "10mins"),
    Prints("caprock settings unset offer-timeout", "default"),
    Prints("echo 'reattach-rate = 1999' | caprock settings apply -", "1999"),
    Prints("caprock user revoke oidc:Eve@example.com", "oidc:eve@example.com: revoked"),
    Prints("caprock user revoked", "oidc:eve@example.com"),
    Prints("caprock user restore oidc:eve@example.com", "restored"),
    Prints("caprock cluster open 192.0.2.5 --for frameworks,read --as ann", "192.0.2.5: opened"),
    Prints("caprock cluster openings", "frameworks,read"),
    Prints("caprock cluster close 192.0.2.5", "192.0.2.5: closed"),
    Prints("caprock agent list", "node-b"),
    Prints("caprock run --name hi --user $ME --command 'echo hello'", "hello"),
    Prints("caprock task run --user $ME --mem 0.1GB --command 'echo hi' -o json 2> /dev/null \
            | head -n 3", "{\n  \"name\": \"run\",\n  \"result\": \"finished\""),
    Prints("caprock run $ANN --name hi --user $ME --command 'echo hello'", "hello"),

    Prints("caprock job submit --name once --user $ME --command 'echo done'", ""),
    Prints("caprock job wait once", ""),
    Prints("caprock job logs 1 $ANN", "done"),
    Prints("caprock job cp once stdout -", "done"),
    Prints("caprock usage --by team -o csv $ANN", "\ndefault,1,"),
    Prints("caprock task logs once", "done"),
    Prints("caprock task logs once -o json", "\"line\":\"done\""),
    // With the default `min_healthy_time`, every rollout would take ten seconds.
    Prints("echo \"{name: web, user: $ME, cpus: 0.1, service: {min_healthy_time: 0s}, \
            command: 'echo up; echo oops >&2; exec sleep 1000'}\" | caprock job submit -", ""),
    Until("caprock task list | grep node-", "TASK_RUNNING"),
    Prints("caprock job list", "web"),
    Prints("caprock job status web", "running"),
    Until("caprock job status web | grep -F ' web.'", " node-"),
    Until("caprock service list", "1/1"),
    Prints("caprock service show web $ANN", "healthy"),
    Prints("caprock service resolve web", ""),
    Prints(r#"echo '{"id": "/a/b", "cmd": "true"}' | caprock job convert --strict - > app.yaml \
              && caprock job submit --dry-run app.yaml"#, "a-b"),
    Prints("caprock job schema", "named_ports"),
    Prints("caprock job policy", "backfill"),
    Until("caprock task logs web --stderr", "oops"),
    Prints("caprock task status web", "node-"),
    Prints("caprock task files web", "stdout"),
    Prints("caprock task cp web stdout . && cat stdout", "up"),
    Prints("echo piped | caprock task exec -i web cat", "piped"),
    Fails("caprock job port-forward web 0 --port 9", "does not belong to task"),
    Prints("caprock ui --no-open --ttl 1s", "/#/?code="),
    Prints("caprock task top -o json", "\"cpus_allocated\": 0.1,"),
    Prints("caprock agent disk $ANN -o json", "\"name\": \"web."),
    Prints("caprock usage --now", "web (job"),
    Prints("caprock framework list", "connected"),
    Prints("caprock task list --watch | head -n 3 | grep -c FRAMEWORK", "2"),
    Prints("caprock agent explain node-a", "node-a"),
    Prints("caprock task explain web", "web"),
    Prints("caprock framework explain jobs", "jobs"),
    Prints("caprock role explain jobs", "jobs"),
    Fails("caprock task kill web", "--yes"),
    Prints("caprock task kill web --yes", "killed"),
    Until("caprock job logs web --previous", "oops"),
    Prints("caprock job scale web 2 --wait", ""),
    Prints("echo \"{name: web, user: $ME, command: sleep 999, service: {min_healthy_time: 0s}}\" \
            | caprock job submit -", ""),
    Prints("caprock job wait web && caprock job history web", "command"),
    Prints("caprock job rollback web --wait", ""),
    Prints("caprock job restart web", ""),
    Prints("echo sesame | caprock secret set pw && caprock secret list", "pw"),
    Fails("echo n | script -qec \"'$0' secret delete pw\" /dev/null", "Continue?"),
    Prints("echo \"{name: web, user: $ME, command: sleep 998, secrets: {PW: pw}, \
            service: {canaries: 1, min_healthy_time: 1s}}\" > web.yaml", ""),
    Prints("caprock job plan web.yaml", "+ secrets.PW"),
    Prints("caprock job submit web.yaml --wait && caprock job promote web", "promoted"),
    Prints("! caprock job detach web 0", "has no volumes"),
    Prints("caprock secret delete pw --force", "deleted"),
    Prints("caprock job cancel web", "cancelled"),
    Prints("! caprock job submit --name sweep --user $ME --array 3,5 --command false --wait", ""),
    Prints("caprock job retry sweep --index 5", "retrying task 5"),
    Prints("caprock job submit --name kept --user $ME --result out --command 'touch out' --wait \
            && caprock job status kept", "until"),
    Prints("caprock job storage", "kept"),
    Fails("echo n | script -qec \"'$0' job clean kept\" /dev/null", "Continue?"),
    Prints("caprock job clean kept", "cleaned; released"),
    Prints("caprock job submit --name idle --user $ME --ports 1 --constraint rack==none \
            --command true", ""),
    Prints("caprock() { exec timeout 120 \"$0\" \"$@\"; }; \
            caprock job port-forward idle 0 -o json > forward & \
            until grep -s address forward; do kill -0 $! || exit; sleep 0.1; done; kill $!",
           "\"address\":\"127.0.0.1:"),
    Prints("caprock job cancel idle", ""),
    Prints("caprock job submit --name huge --user $ME --cpus 999 --command true", ""),
    Prints("caprock job hold huge && caprock job list", "on hold until"),
    Prints("caprock job update huge --time-limit 1h && caprock job status huge", " 1h "),
    Prints("caprock job release huge && caprock job cancel huge", "released"),
    Prints("caprock job submit --name yearly --user $ME --schedule '0 0 1 1 *' --command true", ""),
    Prints("caprock job pause yearly && caprock job list", "paused"),
    Prints("caprock job resume yearly", ""),
    Prints("caprock job run yearly --wait", ""),
    Prints("caprock job submit --name slow --user $ME --command 'echo 1; sleep 2; echo 2'", ""),
    Until("caprock task logs slow -f", "1\n2\n"),
    // Redirect with `exec`. Redirecting only the `caprock` shell function would leave the shell's
    // copies of the test's pipes open.
    Prints("exec > /dev/null 2>&1; caprock run --name doomed --user $ME --command 'sleep 99' &",
           ""),
    Until("caprock task list | grep doomed", "TASK_RUNNING"),
    Prints("caprock framework teardown doomed --yes", "removed"),

    Prints("caprock team create shop --users $ME", "shop"),
    Prints("caprock team update shop --roles shop,store", "updated"),
    Prints("caprock team add shop ann bob --as admin $ANN", "bob in team shop: added as admin"),
    Prints("caprock team add shop bob", "bob in team shop: already a member as admin"),
    Prints("caprock team add shop bob --as viewer", "changed from admin to viewer"),
    Prints("caprock team remove shop bob -o json", "\"removed\""),
    Prints("caprock team list", "shop,store"),
    Prints("caprock team show shop", "ann"),
    Prints("caprock job submit --team shop --name once --command 'echo sold' --wait", "once@shop"),
    Prints("caprock job logs once --team shop && caprock task logs once@shop", "sold\nsold"),
    Prints("caprock run --team shop --name hi --command 'echo hello'", "hello"),
    Prints("caprock job submit --name nightly --user $ME --schedule '0 3 1 1 *' --command true \
            && caprock job move nightly shop && caprock job cancel nightly@shop", "team shop"),
    Prints("caprock team remove shop ann && caprock team delete shop", "deleted"),

    Prints("caprock offer list -o json", "["),
    Prints("caprock weight set db 2.5", "2.5"),
    Prints("caprock weight list", "2.5"),
    Prints("caprock role list", "db"),
    Prints("test \"$(caprock roles; caprock quota)\" \
            = \"$(caprock role list; caprock quota list)\"", ""),
    Prints("caprock client list", "admin"),
    Prints("caprock quota set db --limits cpus:3 && caprock quota list", "db"),
    Prints("caprock cluster simulate --set weight.db=3", ""),
    Prints("caprock quota remove db", ""),
    Prints("caprock reservation create node-a --role db --resources 'cpus:1;disk:100' $ANN",
           "reserved"),
    Until("caprock volume create node-a pg --role db --size 60", "created"),
    Until("caprock volume list", "pg"),
    Fails("caprock volume adopt node-a pg --role db --size 60", "no unclaimed volume"),
    Fails("caprock unreserve node-a --role db --resources disk:100 --yes", "volume"),
    Until("caprock volume destroy node-a pg --yes", "destroyed"),
    Prints("mkdir -p node-a/volumes/roles/db/old", ""),
    Until("caprock volume adopt node-a old --role db --size 60", "adopted"),
    Until("caprock volume destroy node-a old --yes", "destroyed"),
    Until("caprock reservation delete node-a --role db --resources 'cpus:1;disk:100' --yes",
          "unreserved"),
    Until("caprock agent status node-a -o json", "\"reserved\": {}"),

    Prints("caprock agent deactivate node-b && caprock agent list", "deactivated"),
    Prints("echo \"{name: db, user: $ME, command: sleep 997, service: {min_healthy_time: 0s}}\" \
            | caprock job submit -", ""),
    Prints("caprock job wait db && caprock agent status node-a", "TASK_RUNNING"),
    Prints("caprock agent reactivate node-b", "reactivated"),
    Fails("caprock agent drain node-a", "--yes"),
    Prints("caprock agent drain node-a --yes --wait --max-grace-period 1s", "node-a: drained"),
    Until("caprock agent status node-b", "TASK_RUNNING"),
    Prints("caprock agent gone node-a --yes", "gone"),
    Prints("caprock maintenance schedule node-b node-c --start-in 1hrs --duration 2hrs", "node-c"),
    Prints("caprock maintenance cancel node-c > /dev/null", ""),
    Prints("caprock maintenance list | wc -l", "2"),
    Prints("caprock maintenance start node-b --yes", "down"),
    Until("caprock agent list > agents && ! grep node-b agents", ""),
    Prints("caprock maintenance finish node-b", "no machines"),
    Prints("caprock status; echo exit $?", "exit 1"),
    Prints("caprock cluster audit --who ann", "db"),
    Prints("caprock cluster events --since 1h --kind drain --agent node-a", "node-a is drained"),
    Prints("caprock cluster events --job web --kind deployment $ANN", "has deployed version 2"),
    Prints("caprock cluster debug bundle.tgz && tar tzf bundle.tgz", "member-3/log.txt"),
    Prints("caprock doctor master --data-dir . | grep -c 'clock of.* ok '", "3"),

    Prints("caprock restore status", "nothing is held"),
    Prints("caprock restore resolve --all --yes", "nothing is held"),
    Prints("caprock migrate status", "none"),
    Fails("caprock migrate finish", "No migration has begun"),
    Prints("caprock snapshot save backup", ""),
    Prints("caprock snapshot inspect backup", "agents"),
    Prints("caprock snapshot rehearse backup", "yearly"),
    Prints("caprock snapshot restore backup --take-over --data-dir restored --listen $SPARE", ""),
    Prints("caprock quorum recover --data-dir restored", "epoch"),
    Fails("caprock cluster drill --user $ME", "pass --yes to start the drill"),
    Prints("caprock cluster drill --user $ME -y --rounds 1 --max-gap 45s $ANN", "verdict: clean"),
    Prints("caprock quorum transfer-leader", ""),
    Prints("caprock token create --role master > master.token", ""),
    StartSpareMaster,
    Prints("caprock quorum add 4=$SPARE --learner", ""),
    Prints("caprock quorum promote 4", ""),
    Prints("caprock quorum replace 3 --with $SPARE --yes", "member 4"),
    Prints("caprock quorum remove 4", ""),
    Prints("caprock cert rotate-ca", ""),
];

async fn run_all(host: &'static str) -> Result<()> {
    // Each command runs once, and some of them print the leader or change the members.
    let mut cluster = SecureCluster::start(host, &["node-a", "node-b"], &LASTING_LEADER).await?;
    let mut failures = Vec::new();
    for case in CASES {
        let result = match case {
            Prints(script, expected) => cluster.prints(script, expected).await,
            Fails(script, expected) => cluster.fails(script, expected).await,
            // After a failure, stop at the next case that waits, because it would probably just
            // time out.
            Until(..) if !failures.is_empty() => break,
            Until(script, expected) => {
                cluster.until(script, expected).await;
                Ok(())
            }
            StartSpareMaster => cluster.start_master(4, &LASTING_LEADER),
        };
        failures.extend(result.err().map(|error| error.to_string()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[tokio::test]
async fn every_command_works_with_tls() -> Result<()> {
    run_all("127.0.0.1").await
}

#[tokio::test]
async fn every_command_works_with_tls_over_ipv6() -> Result<()> {
    let bound = std::net::TcpListener::bind("[::1]:0").map(drop);
    bound.context("this test needs IPv6 on the loopback interface")?;
    run_all("[::1]").await
}

#[tokio::test]
async fn every_command_has_a_case() -> Result<()> {
    let mut missing = BTreeSet::new();
    let mut commands = vec![Vec::<String>::new()];
    while let Some(command) = commands.pop() {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let help = output(&[&words[..], &["-h"]].concat()).await?;
        // The top level has several groups of commands, and the others have one.
        let is_list = |part: &&str| match command.is_empty() {
            true => !part.starts_with("Options:") && !part.starts_with("Try it"),
            false => part.starts_with("Commands:"),
        };
        let lists = help.split("\n\n").filter(is_list);
        let names: Vec<&str> = lists
            .flat_map(str::lines)
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !name.is_empty() && *name != "help")
            .collect();
        let line = format!("caprock {} ", command.join(" "));
        let is_covered = CASES.iter().any(|case| match case {
            Prints(script, _) | Until(script, _) => format!("{script} ").contains(&line),
            Fails(..) | StartSpareMaster => false,
        });
        if names.is_empty() && !is_covered {
            missing.insert(line);
        }
        let is_exempt = |name: &&str| command.is_empty() && WITHOUT_CASE.contains(name);
        for name in names.into_iter().filter(|name| !is_exempt(name)) {
            commands.push([&command[..], &[name.to_owned()]].concat());
        }
    }
    assert!(missing.is_empty(), "add a case for each of {missing:?}");
    Ok(())
}
