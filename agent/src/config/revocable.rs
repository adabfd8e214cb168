//! The sources of an agent's revocable resources.

use anyhow::ensure;
use caprock_model::lending::{AMOUNT_MAX, Lending, NAMES_MAX, lendable};
use caprock_model::{DurationMs, Quantities, Resources, parse_duration};
use clap::Args;

const HEADING: &str = "Revocable resources";

/// Settings of revocable resources.
#[derive(Debug, Clone, Args)]
pub struct Revocable {
    /// Offer resources that a guarantee or a reservation keeps idle as revocable resources
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", value_name = "BOOL", help_heading = HEADING)]
    lend_idle_resources: bool,
    /// Offer these amounts beyond the agent's resources as revocable resources, such as
    /// 'cpus:4;mem:1024'
    #[arg(long, value_name = "RESOURCES", value_parser = Quantities::parse, help_heading = HEADING)]
    oversubscribed_resources: Option<Quantities>,
    /// Offer the part of these resources that containers are allocated but do not use as revocable
    /// resources, such as cpus or cpus,mem
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ["cpus", "mem"])]
    #[arg(help_heading = HEADING)]
    pub lend_slack: Vec<String>,
    /// Interval between the measurements for --lend-slack
    #[arg(long, default_value = "15secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub oversubscribed_resources_interval: DurationMs,
    /// Longest grace period of a preemptible job's task, and of a revocable container that the
    /// agent evicts. The task that needs its resources waits for it
    #[arg(long, default_value = "30secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = HEADING)]
    pub max_eviction_grace_period: DurationMs,
}

impl Revocable {
    /// Checks the settings against the agent's resources, and returns the fixed sources.
    pub fn lending(&self, total: &Resources) -> anyhow::Result<Lending> {
        const FLAG: &str = "--oversubscribed-resources";
        let oversubscribed = self.oversubscribed_resources.clone().unwrap_or_default();
        let own = lendable(total);
        for (name, amount) in oversubscribed.iter() {
            ensure!(
                name.as_str() != "gpus",
                "{FLAG} cannot include gpus, because containers do not share a device; \
                 --lend-idle-resources lends unused ones"
            );
            ensure!(
                !own.of(name).is_zero(),
                "{FLAG} names '{name}', but the agent has only {own}"
            );
            ensure!(
                amount.to_f64() <= AMOUNT_MAX,
                "{FLAG} allows at most {AMOUNT_MAX} of '{name}'"
            );
        }
        // The slack of CPUs and memory is reported in the same list.
        let most = NAMES_MAX - 2;
        ensure!(
            oversubscribed.iter().count() <= most,
            "{FLAG} allows at most {most} resources"
        );
        ensure!(
            self.oversubscribed_resources_interval >= DurationMs(100),
            "{FLAG}-interval must be at least 100ms"
        );
        Ok(Lending {
            oversubscribed,
            lends_idle: self.lend_idle_resources,
        })
    }
}
