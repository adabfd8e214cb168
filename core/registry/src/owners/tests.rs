//! Tests which owner each kind of record is charged to.

use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    JobRecord, PutSecret, RecordUpdates, SecretRecord, WriteJobs,
};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo};

use super::*;
use crate::testing::{Cluster, FINISHED, framework, remove_framework, subscribe, task, update};

const RUNNER: &str = "caprock-jobs-1";

fn large(id: &str) -> TaskInfo {
    TaskInfo {
        data: Some(vec![0; 10_000].into()),
        ..task(id, "cpus:0.1")
    }
}

fn write(cluster: &mut Cluster, key: &str, value: &str) {
    let records = vec![JobRecord {
        key: key.to_owned(),
        value: value.as_bytes().to_vec().into(),
    }];
    cluster.done(Command::WriteJobs(WriteJobs {
        records,
        ..WriteJobs::default()
    }));
}

/// Returns the number of large tasks that each owner is charged for.
fn tasks(cluster: &Cluster) -> Vec<(&str, usize)> {
    let registry = &cluster.registry;
    assert_eq!(registry.check_invariants(), Ok(()));
    let restored = Registry::restore(registry.chunks()).unwrap();
    assert_eq!(restored.accounts(), registry.accounts());
    let ranked = registry.accounts().ranked().into_iter();
    let counts = ranked.map(|(owner, bytes)| (owner, bytes / 10_000));
    counts.filter(|(_, count)| *count > 0).collect()
}

#[test]
fn tasks_are_charged_to_the_owner_of_their_framework() {
    let mut cluster = Cluster::with_agent_and_framework();
    cluster.done(subscribe(FrameworkInfo {
        principal: Some("ann".to_owned()),
        ..framework("f2", &[])
    }));
    cluster.launch("f2", "a1", vec![large("a"), large("web.1.0.1")]);
    assert_eq!(tasks(&cluster), [("ann", 2)]);
    cluster.apply(remove_framework("f2", None));
    assert_eq!(cluster.registry.accounts().share("ann", 0).own, 0);
}

#[test]
fn tasks_of_a_job_follow_the_owner_in_its_record() {
    let mut cluster = Cluster::with_agent_and_framework();
    let mut runner = framework(RUNNER, &[]);
    (runner.name, runner.principal) = ("jobs".to_owned(), None);
    cluster.done(subscribe(runner));
    write(&mut cluster, "job/7", r#"{"spec":{"user":"www"}}"#);
    let ids = ["web.7.0.1", "web.7.0.1.proxy", "v1.2.8.0.1"];
    cluster.launch(RUNNER, "a1", ids.map(large).into());
    assert_eq!(tasks(&cluster), [("www", 2), (CLUSTER, 1)]);
    let record = r#"{"principal":"ann","spec":{"user":"www","team":"shop"}}"#;
    write(&mut cluster, "job/7", record);
    assert_eq!(tasks(&cluster), [("team:shop", 2), (CLUSTER, 1)]);
    for record in ["corrupt", ""] {
        write(&mut cluster, "job/7", record);
        assert_eq!(tasks(&cluster), [(CLUSTER, 3)]);
    }
}

#[test]
fn usage_counts_jobs_roles_and_secrets() {
    let mut cluster = Cluster::new();
    let spec = r#""spec":{"team":"shop","role":"shop/a","count":3}"#;
    write(&mut cluster, "job/1", &format!("{{{spec}}}"));
    write(&mut cluster, "job/2", &format!("{{{spec}}}"));
    write(&mut cluster, "job/3", &format!("{{{spec},\"ended_at\":1}}"));
    let secret = Some(SecretRecord {
        name: "key@shop".to_owned(),
        ..SecretRecord::default()
    });
    cluster.done(Command::PutSecret(PutSecret { secret }));
    let expected = OwnerUsage {
        owner: "team:shop",
        bytes: cluster.registry.state_bytes(),
        jobs: 2,
        tasks: 6,
        roles: ["shop/a"].into(),
        finished_jobs: 1,
        secrets: 1,
    };
    assert_eq!(cluster.registry.usage_by_owner(), [expected]);
}

#[test]
fn ended_task_vacates_its_bytes_until_the_next_launch_also_after_a_restore() {
    let vacated = |registry: &Registry| registry.framework(&"f1".into()).unwrap().vacated_bytes();
    let mut cluster = Cluster::with_agent_and_framework();
    cluster.launch("f1", "a1", vec![large("a")]);
    assert_eq!(vacated(&cluster.registry), 0);
    let updates = vec![update("f1", "a", FINISHED, "0123456789abcdef", FINISHED)];
    cluster.apply(Command::RecordUpdates(RecordUpdates { updates }));
    assert_eq!(vacated(&cluster.registry) / 10_000, 1);
    let restored = Registry::restore(cluster.registry.chunks()).unwrap();
    assert_eq!(vacated(&restored), vacated(&cluster.registry));
    cluster.launch("f1", "a1", vec![large("b")]);
    assert_eq!(vacated(&cluster.registry), 0);
}
