//! Jobs of different teams and users with the same names.

use serde_json::{Value, json};

use super::*;
use crate::task;

fn submit(jobs: &mut Jobs, fields: &Value) -> JobId {
    let mut spec = json!({"name": "web", "user": "me", "command": "x"});
    for (name, value) in fields.as_object().unwrap() {
        spec[name] = value.clone();
    }
    let submission = Submission {
        specs: vec![serde_json::from_value(spec).unwrap()],
        ..Submission::default()
    };
    jobs.submit(Millis(0), submission).unwrap()[0]
}

#[test]
fn each_team_updates_only_its_own_service() {
    let mut jobs = Jobs::default();
    let teams = [json!(null), json!("shop"), json!("blog")];
    let mut deploy = |team: &Value| submit(&mut jobs, &json!({"team": team, "service": {}}));
    let (first, again) = (
        teams.each_ref().map(&mut deploy),
        teams.each_ref().map(deploy),
    );
    assert_eq!((BTreeSet::from(first).len(), first), (3, again));
    let found = ["web", "web@shop", "web@blog"].map(|name| jobs.find(name).unwrap());
    assert_eq!(found, first);
}

#[test]
fn dependency_is_the_job_of_the_same_team_or_user() {
    let owners = [
        json!({"user": "ann"}),
        json!({"user": "ben"}),
        json!({"user": "ann", "team": "shop"}),
    ];
    let mut jobs = Jobs::default();
    let first = owners.each_ref().map(|owner| submit(&mut jobs, owner));
    for (mut owner, awaited) in owners.into_iter().zip(first) {
        (owner["name"], owner["after"]) = ("next".into(), "web".into());
        let id = submit(&mut jobs, &owner);
        assert_eq!(jobs.detail(&id.to_string()).unwrap().after, [awaited]);
    }
}

#[test]
fn task_carries_its_team_and_uses_its_secrets() {
    use caprock_model::Resources;
    use caprock_model::secrets::HasSecrets;
    use caprock_model::task::label_of;

    for (team, secret) in [(Some("shop"), "key@shop"), (None, "key")] {
        let mut jobs = Jobs::default();
        let fields = json!({"team": team, "secrets": {"A": "key"}, "image": "i",
            "image_secret": "key", "files": {"f": {"secret": "key"}},
            "labels": {"caprock_team": "forged"}});
        let job = submit(&mut jobs, &fields);
        let place = jobs.jobs.place(&format!("web.{job}.0.1")).unwrap();
        let mut info = task::info(
            &jobs.jobs[&job],
            &place,
            &"a".into(),
            &Resources::new(),
            Vec::new(),
            task::Site::default(),
        );
        assert_eq!(label_of(&info, "caprock_team"), team);
        assert_eq!(Vec::from_iter(info.secret_names()), [secret]);
        assert_eq!(jobs.users_of_secret(secret), [job]);
    }
}
