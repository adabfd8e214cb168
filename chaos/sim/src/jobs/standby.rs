//! Starts each job runner from a standby, and checks it against one that decodes every record.

use caprock_job_runner::session::{Cluster, Intervals, Session};
use caprock_job_runner::{Jobs, Standby};
use caprock_model::Millis;
use caprock_registry::Registry;

/// The bytes that are shown on each side of the first difference.
const CONTEXT: usize = 400;

/// Promotes a standby that has followed these states. It reads them only now, so that both runners
/// limit the times of a faster clock to the same value.
pub fn promote(now: Millis, followed: &[Registry], cluster: &impl Cluster) -> Result<Jobs, String> {
    let (mut standby, registry) = (Standby::default(), cluster.registry());
    for earlier in followed {
        standby.follow(now, earlier);
    }
    let jobs = standby
        .promote(now, &registry)
        .map_err(|it| it.to_string())?;
    let records = registry.job_records().map(|(key, value)| (key, &value[..]));
    let restored = Jobs::restore(now, records).map_err(|it| it.to_string())?;
    let [warm, cold] = [jobs.clone(), restored].map(|jobs| {
        let mut session = Session::new(now, jobs, Intervals::default());
        session.subscription_due(now, cluster);
        session.subscribed(now, cluster);
        format!("{session:?}").into_bytes()
    });
    let Some(at) = warm.iter().zip(&cold).position(|(one, other)| one != other) else {
        return Ok(jobs);
    };
    let [warm, cold] = [&warm, &cold].map(|text| {
        String::from_utf8_lossy(&text[at.saturating_sub(CONTEXT)..text.len().min(at + CONTEXT)])
    });
    Err(format!(
        "the standby has '{warm}', but the records give '{cold}'"
    ))
}
