//! Pins the encoding. Released masters and agents read and write exactly these texts.

use std::collections::BTreeMap;

use caprock_proto::mesos::v1::{ExecutorInfo, Labels, Secret};

use super::*;
use crate::DurationMs;
use crate::secrets::check_name;

fn text(labels: &Labels) -> String {
    let labels = labels.labels.iter();
    Vec::from_iter(labels.map(|it| format!("{}={}", it.key, it.value()))).join(" ")
}

fn full() -> JobTask {
    JobTask {
        team: Some("shop".to_owned()),
        version: Some(3),
        payer: Some("ann".to_owned()),
        index: Some(2),
        is_init: true,
        drains_last: true,
        warn_before: Some(DurationMs(4000)),
        eviction_priority: Some(-5),
        stop_delay: Some(DurationMs(2000)),
        secret_stamps: vec!["a".to_owned(), "b".to_owned()],
        routes: Some("[]".to_owned()),
        list: Some("a.1.0.1".to_owned()),
    }
}

#[test]
fn task_ids_round_trip() {
    for (text, name, sidecar, main) in [
        ("nightly-report.17.3.2", "nightly-report", None, None),
        ("v1.2.17.3.2", "v1.2", None, None),
        ("web.17.3.2.proxy", "web", Some("proxy"), Some("web.17.3.2")),
    ] {
        let id = JobTaskId {
            name,
            job: 17,
            index: 3,
            attempt: 2,
            sidecar,
        };
        assert_eq!(id.to_string(), text);
        assert_eq!(JobTaskId::parse(text), Some(id));
        assert_eq!(JobTaskId::parse_main(text), main.is_none().then_some(id));
        assert_eq!(JobTaskId::main_of(text), main);
    }
    assert_eq!(JobTaskId::of_sidecar("web.1.0.1", "log"), "web.1.0.1.log");
    for foreign in ["17.3.2", "web.1", "a.b.c.d", "web.1.0.1.a.b", ""] {
        assert_eq!(JobTaskId::parse(foreign), None, "{foreign}");
    }
}

#[test]
fn volume_ids_round_trip() {
    for (text, service, name, team) in [
        ("jobs.db@shop.4.data", "db@shop", "data", Some("shop")),
        ("jobs.db.4.a.b@blog", "db", "a.b@blog", None),
    ] {
        let id = JobVolumeId {
            service,
            index: 4,
            name,
        };
        assert_eq!(id.to_string(), text);
        assert_eq!((JobVolumeId::parse(text), id.team()), (Some(id), team));
    }
    for foreign in ["jobs.mine", "jobs.db.0", "jobs.db.x.data", "job.db.0.data"] {
        assert_eq!(JobVolumeId::parse(foreign), None, "{foreign}");
    }
}

#[test]
fn labels_keep_their_released_spelling_and_order() {
    let labels = full().encode(&[("tier".to_owned(), "1".to_owned())].into());
    assert_eq!(JobTask::decode(labels.as_ref()), full());
    assert_eq!(
        text(&labels.unwrap()),
        "tier=1 caprock_team=shop caprock_job_version=3 caprock_job_payer=ann caprock_job_index=2 \
         caprock_init=true caprock_drain_last=true caprock_warn_before_ms=4000 \
         caprock_priority=-5 caprock_stop_delay=2000ms caprock_job_secrets=a,b \
         caprock_job_routes=[] caprock_list=a.1.0.1"
    );
    assert_eq!(JobTask::default().encode(&BTreeMap::new()), None);

    let sidecar = JobTask {
        team: full().team,
        is_init: true,
        drains_last: true,
        eviction_priority: Some(0),
        ..JobTask::default()
    };
    assert_eq!(
        text(&sidecar.encode_sidecar()),
        "caprock_init=true caprock_drain_last=true caprock_priority=0 caprock_team=shop"
    );

    let order = StartOrder(vec!["a".into(), "b".into()]);
    let labels = order.encode(Some("shop"));
    assert_eq!(text(&labels), "caprock_start_order=a,b caprock_team=shop");
    let executor = ExecutorInfo {
        labels: Some(labels),
        ..ExecutorInfo::default()
    };
    assert_eq!(StartOrder::decode(&executor), order);
}

#[test]
fn job_can_set_no_label_of_the_runner_but_its_stop_delay() {
    let genuine = full().encode(&BTreeMap::new()).unwrap();
    let keys = genuine.labels.iter().map(|it| it.key.clone());
    let forged = keys.map(|key| (key, "9secs".to_owned())).collect();
    let kept = JobTask::default().encode(&forged).unwrap();
    assert_eq!(text(&kept), "caprock_stop_delay=9secs");
    assert_eq!(full().encode(&forged), Some(genuine));
}

#[test]
fn signals_keep_their_released_variables() {
    let signals = Signals {
        stop: Some("SIGINT"),
        stops_main_only: true,
        warning: Some("USR1"),
        warning_mark: Some("STEP"),
    };
    let variables = Vec::from_iter(signals.encode());
    assert_eq!(Signals::decode(&variables), signals);
    let lines = variables.iter().map(|(name, it)| format!("{name}={it}"));
    assert_eq!(
        Vec::from_iter(lines).join(" "),
        "CAPROCK_STOP_SIGNAL=SIGINT CAPROCK_STOP_MAIN_ONLY=true CAPROCK_WARN_SIGNAL=USR1 \
         CAPROCK_WARN_MARK=STEP"
    );
}

#[test]
fn pseudo_secrets_keep_their_released_names_which_no_secret_can_have() {
    for (pseudo, name, key) in [
        (PseudoSecret::Template("a"), "caprock:template", Some("a")),
        (PseudoSecret::FileMode("7"), "caprock:file-mode", Some("7")),
        (PseudoSecret::Argument("a"), "caprock:argument", Some("a")),
        (PseudoSecret::Identity("{}"), "caprock:identity:{}", None),
    ] {
        let secret = pseudo.encode();
        assert_eq!(PseudoSecret::decode(&secret), Some(pseudo));
        let reference = secret.reference.unwrap();
        assert_eq!((&*reference.name, reference.key.as_deref()), (name, key));
        assert!(check_name(name).is_err(), "{name}");
    }
}

#[test]
fn settings_keep_their_released_variables() {
    let (position, template, path, mode) = (2, "{{address}}", "a=b", 0o755);
    let (name, secret) = ("key", &Secret::default());
    for (setting, name, key) in [
        (
            Setting::Argument { position, template },
            "caprock:argument=2",
            Some(template),
        ),
        (
            Setting::FileMode { path, mode },
            "caprock:file-mode=a=b",
            Some("0755"),
        ),
        (
            Setting::TemplateInput { name, secret },
            "caprock:template=key",
            None,
        ),
    ] {
        let variable = setting.encode();
        assert_eq!(Setting::decode(&variable), Some(setting));
        assert_eq!(variable.name, name);
        let reference = variable.secret.unwrap().reference;
        assert_eq!(reference.and_then(|it| it.key).as_deref(), key);
    }
}

#[test]
fn only_text_and_templates_without_secrets_are_free_of_secrets() {
    for (template, expected) in [
        ("{{address}} secret.key", true),
        ("{{address}} {{secret.key}}", false),
        ("{{secret.key|json}}", false),
        ("{{future}}", false),
    ] {
        let contents = PseudoSecret::Template(template).encode();
        assert_eq!(is_free_of_secrets(&contents), expected, "{template}");
    }
    let mut contents = PseudoSecret::Template("").encode();
    contents.reference.as_mut().unwrap().name = "key@shop".into();
    assert!(!is_free_of_secrets(&contents));
    contents.reference = None;
    assert!(is_free_of_secrets(&contents));
}
