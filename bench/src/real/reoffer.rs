//! Measures the time until a finished task's resources are offered again.

use std::time::Instant;

use anyhow::Result;
use caprock_local_cluster::framework::scalar;
use caprock_proto::mesos::v1::{Offer, TaskState, TaskStatus};

use super::{Kind, Testbed};
use crate::Options;
use crate::figures::{Figures, Times};

const WARM_UP_TASKS: usize = 10;

/// Holds all offers, so their sum is all free resources. A task's resources are back when the sum
/// returns to its value before the launch.
pub async fn measure(options: &Options, tasks: usize) -> Result<Figures> {
    let mut testbed = Testbed::start(options, Kind::Custom).await?;
    let mut times = Times::default();
    testbed.wait_for_offer().await?;
    for number in 0..tasks + WARM_UP_TASKS {
        // The first launch also starts the executor, which keeps its resources.
        let slack = if number == 0 { 0.015 } else { 0.000_5 };
        let offers = &mut testbed.framework.offers;
        let wanted = total_cpus(offers) - slack;
        let place = largest(offers);
        let offer = offers.swap_remove(place);
        let task_id = testbed.launch(&offer, 1);
        let is_end =
            |it: TaskStatus| it.task_id == task_id && it.state() == TaskState::TaskFinished;
        while !testbed.next().await?.is_some_and(is_end) {}
        let finished = Instant::now();
        while total_cpus(&testbed.framework.offers) < wanted {
            testbed.next().await?;
        }
        if number >= WARM_UP_TASKS {
            times.record(finished.elapsed());
        }
    }
    let mut figures = Figures::default();
    figures.push_times("FINISHED to the offer of its resources", &times);
    Ok(figures)
}

fn cpus(offer: &Offer) -> f64 {
    scalar(&offer.resources, "cpus")
}

fn total_cpus(offers: &[Offer]) -> f64 {
    offers.iter().map(cpus).sum()
}

fn largest(offers: &[Offer]) -> usize {
    let places = 0..offers.len();
    places
        .max_by(|a, b| cpus(&offers[*a]).total_cmp(&cpus(&offers[*b])))
        .unwrap_or(0)
}
