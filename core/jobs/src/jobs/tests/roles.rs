//! Jobs in roles other than the default one.

use caprock_model::{Millis, Resources};
use caprock_proto::mesos::v1::Offer;
use caprock_proto::mesos::v1::resource::AllocationInfo;

use super::world::spec;
use crate::{Jobs, Refusal, Spec, Submission};

fn submit(jobs: &mut Jobs, name: &str, role: Option<&str>) -> Result<(), Refusal> {
    let role = role.map(str::to_owned);
    let submission = Submission {
        specs: vec![Spec {
            role,
            ..spec(name, "ok 1")
        }],
        ..Submission::default()
    };
    jobs.submit(Millis(0), submission).map(drop)
}

/// Returns a summary of each call that lists only its roles or tasks.
fn calls(jobs: &mut Jobs) -> Vec<String> {
    let mut texts = Vec::new();
    for call in jobs.take_effects().calls {
        texts.extend(call.update_framework.map(|it| {
            format!(
                "hold {:?} suppress {:?}",
                it.framework_info.roles, it.suppressed_roles
            )
        }));
        texts.extend(call.suppress.map(|it| format!("suppress {:?}", it.roles)));
        texts.extend(call.revive.map(|it| format!("revive {:?}", it.roles)));
        let operations = call.accept.into_iter().flat_map(|it| it.operations);
        let tasks = operations
            .flat_map(|it| it.launch)
            .flat_map(|it| it.task_infos);
        texts.extend(tasks.map(|task| format!("launch {}", task.name)));
    }
    texts.iter().map(|text| text.replace('"', "")).collect()
}

#[test]
fn job_uses_only_offers_of_its_role_and_idle_roles_are_suppressed() {
    let mut jobs = Jobs::default();
    jobs.configure("root", Some(["jobs", "ml"].map(str::to_owned).into()));
    assert_eq!(jobs.subscription().roles, ["jobs"]);
    assert!(submit(&mut jobs, "other", Some("web")).is_err());
    submit(&mut jobs, "train", Some("ml")).unwrap();
    assert_eq!(calls(&mut jobs), ["hold [jobs, ml] suppress [jobs]"]);
    submit(&mut jobs, "plain", None).unwrap();
    assert_eq!(calls(&mut jobs), ["revive [jobs, ml]"]);
    let role = Some("ml".to_owned());
    let offer = Offer {
        allocation_info: Some(AllocationInfo { role }),
        resources: Resources::parse("cpus:8;mem:1000", "*")
            .unwrap()
            .to_protos(),
        ..Offer::default()
    };
    jobs.offers(Millis(0), vec![offer]);
    assert_eq!(calls(&mut jobs), ["launch train", "suppress [ml]"]);
    assert_eq!(jobs.subscription().roles, ["jobs", "ml"]);
}
