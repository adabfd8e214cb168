//! Tells `caprock doctor` what an agent with given settings does with the machine's GPUs.

use std::path::Path;
use std::time::Duration;

use caprock_agent_core::gpus::Source;
use caprock_model::attribute;
use caprock_runtime::cdi::Spec;
use futures::future::BoxFuture;

use crate::config::AgentConfig;
use crate::containerizer::gpus::{Report, Survey, nodes, policy};
use crate::nvidia::{Answer, Driver, NO_RESPONSE};

const WAIT: Duration = Duration::from_secs(15);

/// The result for a machine that has GPUs, or their driver.
#[derive(Debug)]
pub struct GpuCheck {
    pub detail: String,
    /// What to change, if anything.
    pub advice: Option<String>,
    /// Whether tasks would fail on GPUs that the agent offers.
    pub is_problem: bool,
}

/// Asks the driver as the agent does, but changes nothing in the work directory.
pub fn check_gpus(config: AgentConfig) -> BoxFuture<'static, anyhow::Result<Option<GpuCheck>>> {
    Box::pin(async move {
        let policy = policy::of(&config)?;
        if policy.source == Source::Count(0) {
            return Ok(None);
        }
        let mut driver = Driver::new(&config, false);
        let answer = driver.ask(WAIT).await?;
        driver.close().await;
        let report = Report::from(answer.unwrap_or_else(|| Answer::Failed(NO_RESPONSE.into())));
        let spec = Spec::find_gpus(&config.containers.cdi_spec_dirs)?;
        Ok(judge(&Survey::take(policy, spec, &report), report.problem))
    })
}

fn judge(survey: &Survey, problem: Option<String>) -> Option<GpuCheck> {
    let inventory = &survey.inventory;
    let (found, offered) = (inventory.found, inventory.offered);
    let mut detail = format!("{found} found, {offered} offered");
    let described = Vec::from_iter(inventory.attributes.iter().map(attribute::format));
    if !described.is_empty() {
        detail = format!("{detail}, with the attributes {}", described.join(";"));
    }
    let root = Path::new("/");
    let is_nvidia = survey.spec.as_ref().is_none_or(Spec::is_nvidia);
    let (advice, is_problem) = if let Some(obstacle) = &inventory.obstacle {
        (
            Some(format!("the agent offers none, because {obstacle}")),
            false,
        )
    } else if offered == 0 {
        return None;
    } else if let Some(problem) = problem.filter(|_| is_nvidia) {
        (
            Some(format!(
                "repair NVIDIA's driver, which has failed: {problem}"
            )),
            true,
        )
    } else if nodes::has_control(root) && !nodes::has_uvm(root) {
        let advice = "install nvidia-modprobe, with which the agent creates /dev/nvidia-uvm";
        (Some(advice.to_owned()), false)
    } else if found < offered {
        (
            Some("install their driver, or correct gpus in --resources".to_owned()),
            false,
        )
    } else {
        (None, false)
    };
    Some(GpuCheck {
        detail,
        advice,
        is_problem,
    })
}
