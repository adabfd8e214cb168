//! The stored format: migration from schema 1, and what an older leader can read.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::{Key, Stored};
use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;
use serde_json::Value;

use super::world::{World, spec};
use crate::runner::{Action, Refusal};

/// Records in schema 1 that use all of its fields. Never change them.
const SCHEMA_1: [(&str, &str); 6] = [
    (
        "common",
        r#"{"rules":{"order":"sjf","backfill":true},"last_id":4,"removed_frameworks":1}"#,
    ),
    (
        "job/1",
        r#"{"id":1,"spec":{"name":"web","command":"ok 901","user":"me","cpus":1.0,"mem":128.0,
        "ports":1,"count":2,"lost_after":"1500ms","service":{"health":{"http":"/","tcp":true,
        "command":"true","interval":"10secs","timeout":"20secs","grace":"15secs","failures":3},
        "parallel":1,"stop_first":true}},"submitted_at":5,"phase":"active","principal":"ann",
        "key":"k","version":3,"versions":3,"former":{"spec":{"name":"web","command":"ok 900",
        "user":"me","cpus":1.0,"mem":128.0,"count":2,"service":{"parallel":1}},"version":1},
        "update_failed":"x"}"#,
    ),
    (
        "job/2",
        r#"{"id":2,"spec":{"name":"cron","command":"ok 1","image":"debian:13","user":"me",
        "cpus":0.1,"mem":64.0,"disk":10.0,"gpus":1,"count":1,"env":{"A":"b"},"fetch":["/f"],
        "labels":{"c":"d"},"priority":-1,"retries":2,"backoff":"1secs","time_limit":"60secs",
        "duration":"30secs","schedule":"0 3 * * *","time_zone":"Europe/Berlin","overlap":true},
        "submitted_at":6,"phase":"active","scheduled_to":6,"version":1,"versions":1}"#,
    ),
    (
        "job/4",
        r#"{"id":4,"spec":{"name":"old","command":"ok 1","user":"me","cpus":0.1,"mem":128.0,
        "count":1,"after":["3:any"]},"submitted_at":7,"phase":"failed",
        "after":[{"job":3,"any":true}],"started_by":2,"version":1,"versions":1,"ended_at":9,
        "reason":"exit 1"}"#,
    ),
    (
        "run/4/0",
        r#"{"ended":1,"failures":1,"not_before":10,"outcome":"failed","last":{"task":"old.4.0.1",
        "agent":{"id":"a1","address":"h:1"},"started_at":8,"ended_at":9,"state":"TASK_FAILED",
        "message":"exit 1"}}"#,
    ),
    ("learnt/old", r#"{"runs":2,"mean":4000,"at":9}"#),
];

fn upgraded() -> World {
    let mut world = World::new(&[4]);
    world.records = SCHEMA_1
        .map(|(key, value)| (key.into(), value.into()))
        .into();
    world.elect();
    world
}

#[test]
fn schema_1_is_migrated_and_its_update_can_be_rolled_back() {
    let mut world = upgraded();
    assert_eq!(world.jobs.framework_id(), "caprock-jobs-2");
    assert_eq!(
        [2, 4].map(|id| world.state(JobId(id))),
        [State::Scheduled, State::Failed]
    );
    world.run(40);
    world.elect();
    assert_eq!(world.commands("web"), ["ok 901"; 2]);
    world.act(JobId(1), Action::Rollback(None)).unwrap();
    world.run(40);
    assert_eq!(world.commands("web"), ["ok 900"; 2]);
    assert_eq!(world.submit("new", "ok 1", |_| {}), JobId(5));
}

#[test]
fn records_without_new_features_are_written_as_schema_1_readers_expect() {
    let world = upgraded();
    for (key, stored) in SCHEMA_1 {
        let record = world.jobs.record(&Key::parse(key).unwrap());
        let mut written: Value = serde_json::from_slice(&record.value).unwrap();
        written.as_object_mut().unwrap().remove("schema");
        assert_eq!(written, serde_json::from_str::<Value>(stored).unwrap());
    }
}

#[test]
fn version_records_that_an_older_leader_left_behind_are_deleted() {
    let mut world = upgraded();
    assert!(world.records.contains_key("version/1/3"));
    world.records.remove("job/1");
    world.elect();
    assert!(!world.records.contains_key("version/1/3"));
}

#[test]
fn optional_fields_are_stored_and_accepted() {
    for fields in [
        r#""image":"i","args":["-v"]"#,
        r#""command":"x","fetch":["a",{"uri":"b","executable":true}]"#,
        r#""command":"x","named_ports":{"a":"auto","b":80},
           "service":{"health":{"tcp":true,"port":"b"}}"#,
        r#""command":"x","stop_grace":"1500ms""#,
        r#""command":"x","max_running":2"#,
        r#""command":"x","constraints":["a == b"]"#,
        r#""command":"x","spread":"rack""#,
        r#""command":"x","one_per_agent":true"#,
        r#""command":"x","every_agent":true,"service":{}"#,
        r#""command":"x","count":0,"service":{}"#,
        r#""command":"x","service":{"min_healthy_time":"0s"}"#,
        r#""command":"x","service":{"progress_deadline":"1h"}"#,
        r#""command":"x","service":{"canaries":1}"#,
        r#""command":"x","service":{"stop_delay":"5s"}"#,
        r#""command":"x","role":"ml""#,
        r#""command":"x","secrets":{"A":"b"}"#,
        r#""command":"x","image":"i","image_secret":"login""#,
        r#""command":"x","files":{"a":"text","/b":{"secret":"c"}}"#,
        r#""command":"x","volumes":{"path":"a","host_path":"/a","read_only":true}"#,
        r#""command":"x","volumes":{"path":"a","name":"b","size":"1G"},"service":{}"#,
        r#""command":"x","network":"bridge","named_ports":{"a":0},"container_ports":{"a":80}"#,
        r#""command":"x","stop_signal":"int""#,
        &format!(
            r#""command":"x","fetch":["a",{{"uri":"b","sha256":"{:064}"}}]"#,
            7
        ),
        r#""image":"i","force_pull":true"#,
        r#""image":"i","image_user":true"#,
        r#""command":"x","gang":true"#,
        r#""command":"x","preemptible":true"#,
        r#""command":"x","resource_pool":"reserved""#,
        r#""command":"x","resource_pool":"unreserved""#,
        r#""command":"x","ports":1,"port_variables":{"PORT":"PORT0"}"#,
        r#""command":"x","service":{"health":{"tcp":true,"port":80}}"#,
        r#""command":"x","named_ports":{"a":0},"service":{"routes":[{"tcp":1,"port":"a"},
           {"host":"h","path":"/p","strip_path":true}]}"#,
        r#""command":"x","sidecars":[{"name":"a","command":"y","init":true,"env":{"A":"b"},
           "secrets":{"B":"c"},"files":{"a":"text","b":{"secret":"c"}},"cpus":2,"mem":3},
           {"name":"b","image":"i","args":["-v"],"health":{"command":"z"}}]"#,
    ] {
        let json = format!(r#"{{"name":"a","user":"me",{fields}}}"#);
        let spec: Arc<Spec> = serde_json::from_str(&json).unwrap();
        assert_eq!(Arc::<Spec>::decode(&spec.encode()).unwrap(), spec);
        let mut world = World::new(&[]);
        let result = world.submit_all(vec![Spec::clone(&spec)]);
        assert!(result.is_ok(), "{fields}: {result:?}");
    }
    for fields in [
        r#""team":"shop""#,
        r#""work_dir":"/a","output":"b-%j.out""#,
        r#""gang":true,"ends_with_rank_0":true"#,
        r#""identity":true"#,
        r#""identity":{"audiences":{"a":"b"},"ttl":"1m","all_teams":true}"#,
        r#""service":{"canaries":1,"auto_promote":true}"#,
        r#""service":{"keep_count":true}"#,
        r#""ports":1,"service":{"health":{"http":"/","tls":true}}"#,
        r#""service":{"health":{"command":"y","restart":false}}"#,
        r#""fetch":["a",{"uri":"b","destination":"c/"}]"#,
        r#""named_ports":{"b":0,"a":0}"#,
        r#""env":{"A":"b","C":{"template":"d"}}"#,
        r#""files":{"a":"b","c":{"template":"d"}}"#,
        r#""sidecars":{"name":"a","command":"y","env":{"A":{"template":"b"}}}"#,
        r#""sidecars":{"name":"a","command":"y","files":{"a":{"template":"b"}}}"#,
    ] {
        let json = format!(r#"{{"name":"a","user":"me","command":"x",{fields}}}"#);
        let spec: Arc<Spec> = serde_json::from_str(&json).unwrap();
        assert_eq!(Arc::<Spec>::decode(&spec.encode()).unwrap(), spec);
        let mut world = World::new(&[]);
        let result = world.submit_all(vec![Spec::clone(&spec)]);
        assert!(result.is_ok(), "{fields}: {result:?}");
    }
}

#[test]
fn job_is_refused_until_the_cluster_has_the_revision_that_it_needs() {
    let (mut world, job) = (World::new(&[]), spec("a", "ok 1"));
    let (needed, _) = caprock_jobs::spec::revision::needed_by(&job);
    world.jobs.set_common_revision(needed - 1);
    let refusal = world.submit_all(vec![job.clone()]);
    assert!(matches!(refusal, Err(Refusal::Conflict(_))), "{refusal:?}");
    world.jobs.set_common_revision(needed);
    world.submit_all(vec![job]).unwrap();
}

#[test]
fn only_the_default_policy_of_older_releases_gets_backfill() {
    for (order, expected) in [("fcfs", true), ("sjf", false), ("fair", false)] {
        let common = format!(r#"{{"rules":{{"order":"{order}","backfill":false}},"last_id":4}}"#);
        let mut world = World::new(&[1]);
        world.records.insert("common".to_owned(), common.into());
        world.elect();
        assert_eq!(world.jobs.rules().backfill, expected, "{order}");
    }
}

#[test]
fn strict_order_survives_a_failover() {
    let (mut world, mut strict) = (World::new(&[1]), caprock_jobs::Rules::default());
    strict.backfill = false;
    world.jobs.set_rules(strict);
    world.apply_effects();
    world.elect();
    assert_eq!(world.jobs.rules(), strict);
}
