//! GPUs that the agent finds while it runs.

use caprock_agent_core::gpus::Offer;
use caprock_agent_core::{Effect, Input, recovery};
use caprock_core_testing::agent::*;
use caprock_model::{Resources, Scalar, attribute};

fn found() -> Input {
    let text = "gpu_model:h200;gpu_memory_mb:143771;gpus_detected:true";
    Input::GpusFound(Offer {
        resources: Some(Resources::parse("gpus:2", "*").unwrap()),
        attributes: attribute::parse(text).unwrap(),
    })
}

#[test]
fn late_gpus_are_reported_with_the_tasks_and_the_configured_attributes() {
    let mut config = config();
    config.info.attributes = attribute::parse("gpu_model:fast").unwrap();
    let mut rig = AgentRig::with(config);
    rig.attach();
    rig.run(task("t"));
    let (_, report) = attaches(&rig.step(found())).remove(0);
    assert_eq!(report.tasks.len(), 1);
    let info = report.info.unwrap();
    let total = Resources::parse("cpus:8;mem:4096;gpus:2", "*").unwrap();
    assert_eq!(Resources::from_protos(&info.resources).unwrap(), total);
    let shown = Vec::from_iter(info.attributes.iter().map(attribute::format));
    let expected = [
        "gpu_model:fast",
        "gpu_memory_mb:143771",
        "gpus_detected:true",
    ];
    assert_eq!(shown, expected);
    assert_eq!(rig.agent.view().total, total);
}

/// An agent without the driver, or of an earlier release, compares the stored description.
#[test]
fn detected_gpus_never_prevent_a_start() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    let before = recovery::info_in(&rig.records());
    rig.step(found());
    assert_eq!(rig.agent.view().total.gpus(), Scalar::from_units(2));
    assert_eq!(recovery::info_in(&rig.records()), before);
    let effects = rig.restart(alive);
    assert!(!effects.iter().any(|it| matches!(it, Effect::Exit { .. })));
}
