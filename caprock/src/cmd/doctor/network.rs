//! The round trip to each master, and the difference between its clock and this one. Both come from
//! `GET /health`, which needs no login.

use std::time::{Duration, Instant};

use caprock_client::Masters;
use caprock_client::http::{Http, body_of, expect_status};
use caprock_model::DurationMs;
use tokio::task::JoinSet;

use super::{Check, Health, grade};
use crate::cmd::debug::members;
use crate::{connection, output};

/// The number of samples. They span more than a second, so the `Date` header changes between two of
/// them.
const SAMPLES: usize = 24;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(3);
/// The round-trip limits between masters. An election takes three round trips, and must fit into
/// the default election timeout.
const MASTER_LIMITS: [Duration; 2] = [Duration::from_millis(15), Duration::from_millis(50)];
const AGENT_LIMITS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
/// The clock skew limits. Certificates are valid from a day before they are issued.
const SKEW_LIMITS_MS: [i64; 2] = [2_000, 24 * 60 * 60 * 1000];

/// One request, with times in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
struct Sample {
    sent_ms: i64,
    round_trip: Duration,
    /// The `Date` header, which is rounded down to a second.
    date_ms: Option<i64>,
}

pub(super) async fn check(masters: &Masters, is_for_master: bool) -> Vec<Check> {
    let limits = if is_for_master {
        MASTER_LIMITS
    } else {
        AGENT_LIMITS
    };
    let mut measuring = JoinSet::new();
    for (address, _) in members(masters).await {
        measuring.spawn(async move { (measure(&address).await, address) });
    }
    let mut measured = measuring.join_all().await;
    measured.sort_by(|a, b| a.1.cmp(&b.1));
    let judge = |(samples, address): (_, String)| judge(&address, samples, limits);
    measured.into_iter().flat_map(judge).collect()
}

async fn measure(address: &str) -> anyhow::Result<Vec<Sample>> {
    let http = Http::default();
    let mut samples = Vec::new();
    for _ in 0..=SAMPLES {
        let (sent_ms, begun) = (output::now_ms(), Instant::now());
        let response = tokio::time::timeout(TIMEOUT, http.get(address, "/health")).await;
        let (_, response) = response
            .map_err(|_| anyhow::anyhow!("no response in {}", DurationMs::from(TIMEOUT)))??;
        let round_trip = begun.elapsed();
        let date = response.headers().get(http::header::DATE);
        let date = date.and_then(|it| jiff::fmt::rfc2822::parse(it.to_str().ok()?).ok());
        let response = expect_status(address, response, &[http::StatusCode::OK]).await?;
        body_of(address, response).await?;
        samples.push(Sample {
            sent_ms,
            round_trip,
            date_ms: date.map(|date| date.timestamp().as_millisecond()),
        });
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    // Discard the first sample, because its time includes the connection handshakes.
    Ok(samples.split_off(1))
}

fn judge(address: &str, samples: anyhow::Result<Vec<Sample>>, limits: [Duration; 2]) -> Vec<Check> {
    let name = format!("round trip to {address}");
    let mut samples = match samples {
        Ok(samples) => samples,
        Err(error) => {
            let detail = format!("{:#}", connection::explain(error));
            let advice = "check --masters, the firewall and that the master runs. Use --offline \
                          if there is no cluster yet";
            return vec![Check::new(&name, Health::Unknown, detail, advice)];
        }
    };
    samples.sort_by_key(|sample| sample.round_trip);
    let [median, longest] = [SAMPLES / 2, SAMPLES - 1].map(|at| samples[at].round_trip);
    let detail = format!("median {median:.1?}, longest {longest:.1?}");
    let advice = "keep the cluster in one region, or raise --election-timeout-min and \
                  --election-timeout-max to at least ten round trips";
    let mut checks = vec![Check::new(&name, grade(median, limits), detail, advice)];
    let name = format!("clock of {address}");
    let advice = "synchronize all clocks, for example with chrony or systemd-timesyncd. \
                  Schedules, certificates and the times of events depend on them";
    checks.push(match skew_ms(&samples) {
        Some(ms) => {
            let side = if ms < 0 { "behind" } else { "ahead of" };
            let detail = format!("{} {side} this machine", DurationMs(ms.abs()).rounded());
            Check::new(&name, grade(ms.abs(), SKEW_LIMITS_MS), detail, advice)
        }
        None => Check::new(&name, Health::Unknown, "no Date header".to_owned(), ""),
    });
    checks
}

/// Estimates how far the master's clock is ahead. One sample is accurate to a second plus its round
/// trip. Intersecting all samples narrows that to about one sampling interval.
fn skew_ms(samples: &[Sample]) -> Option<i64> {
    let (mut least, mut most) = (i64::MIN, i64::MAX);
    for sample in samples {
        let ahead = sample.date_ms? - sample.sent_ms;
        least = least.max(ahead - i64::try_from(sample.round_trip.as_millis()).ok()?);
        most = most.min(ahead + 1_000);
    }
    Some(least.midpoint(most))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_found_more_precisely_than_the_date_header() {
        for skew in [-90_400, 0, 2_700] {
            let sample = |number: i64| {
                let sent_ms = 1_000_000_123 + number * 50;
                Sample {
                    sent_ms,
                    round_trip: Duration::from_millis(2),
                    date_ms: Some((sent_ms + 1 + skew) / 1000 * 1000),
                }
            };
            let samples: Vec<Sample> = (0..24).map(sample).collect();
            assert!((skew_ms(&samples).unwrap() - skew).abs() <= 50, "{skew}");
        }
    }
}
