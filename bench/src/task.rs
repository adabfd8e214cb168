//! The tasks of the simulated agents, which only pretend to run `sleep`.

use std::time::Duration;

pub use caprock_local_cluster::framework::{CPUS, MEM};
use caprock_local_cluster::framework::{command_task, scalar};
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::{CommandInfo, Offer, TaskInfo};

/// Returns the command of a task that runs for this duration, or forever.
pub fn command(runs: Option<Duration>) -> String {
    match runs {
        None => "sleep infinity".to_owned(),
        Some(span) => format!("sleep {}", span.as_secs_f64()),
    }
}

/// Returns the run time of a [`command`], or `None` if it runs forever.
pub fn run_time(command: &CommandInfo) -> Option<DurationMs> {
    let seconds = command.value.as_ref()?.strip_prefix("sleep ")?;
    let span = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
    i64::try_from(span.as_millis()).ok().map(DurationMs)
}

/// Builds a task for the agent that an offer belongs to.
pub fn task(id: &str, command: &str, offer: &Offer) -> TaskInfo {
    TaskInfo {
        name: "bench".to_owned(),
        ..command_task(id, command, offer)
    }
}

/// Returns how many tasks fit in an offer.
pub fn room(offer: &Offer) -> usize {
    let sum = |name| scalar(&offer.resources, name);
    // Scalars have three decimal places, but their floating-point sum may have more.
    let fits = |have: f64, each: f64| ((have * 1000.0).round() / (each * 1000.0)).floor();
    let tasks = fits(sum("cpus"), CPUS).min(fits(sum("mem"), MEM));
    // The cast is safe, because the value is not negative and far below the maximum of `usize`.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let whole = tasks.clamp(0.0, 1e6) as usize;
    whole
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::{Resource, value};

    use super::*;

    fn run_time_of(command: String) -> Option<DurationMs> {
        run_time(&CommandInfo {
            value: Some(command),
            ..CommandInfo::default()
        })
    }

    #[test]
    fn a_task_runs_as_long_as_its_command_says() {
        assert_eq!(run_time_of(command(None)), None);
        let span = Duration::from_millis(1500);
        assert_eq!(run_time_of(command(Some(span))), Some(DurationMs(1500)));
    }

    #[test]
    fn scarcest_resource_limits_the_task_count() {
        let scalar = |name: &str, value: f64| Resource {
            name: name.to_owned(),
            scalar: Some(value::Scalar { value }),
            ..Resource::default()
        };
        let mut offer = Offer {
            resources: vec![scalar("cpus", 0.3), scalar("mem", 1000.0)],
            ..Offer::default()
        };
        assert_eq!(room(&offer), 3);
        offer.resources[1] = scalar("mem", 70.0);
        assert_eq!(room(&offer), 2);
        offer.resources.remove(1);
        assert_eq!(room(&offer), 0);
    }
}
