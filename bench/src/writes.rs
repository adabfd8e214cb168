//! Measures how a snapshot on the leader affects the latency of writes.

use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_client::{Admin, Masters, Operator};
use caprock_proto::mesos::v1::WeightInfo;
use caprock_proto::mesos::v1::master::{Call, call};

/// The shortest time for which writes are sampled during snapshots.
const SPAN: Duration = Duration::from_secs(3);
/// The time for which writes are sampled otherwise. Pings and keepalives come in waves, which a
/// sample hits or misses by chance unless it covers a whole interval between two pings.
const QUIET_SPAN: Duration = Duration::from_secs(15);
const WRITE_PAUSE: Duration = Duration::from_millis(2);

/// Returns the p99 latency in milliseconds outside a snapshot and during one.
pub async fn p99_ms(leader: &str, admin: &Admin, timeout: Duration) -> Result<[f64; 2]> {
    let operator = Operator::new(leader.parse::<Masters>()?.pinned(), timeout);
    let quiet = async {
        tokio::time::sleep(QUIET_SPAN).await;
        Ok(())
    };
    let snapshots = async {
        let started = Instant::now();
        while started.elapsed() < SPAN {
            // The response begins once the snapshot is written. Its content is not needed.
            admin.save_snapshot(false).await?;
        }
        Ok(())
    };
    Ok([
        sample(&operator, quiet).await?,
        sample(&operator, Box::pin(snapshots)).await?,
    ])
}

/// Writes one value after another until `condition` ends.
async fn sample(operator: &Operator, condition: impl Future<Output = Result<()>>) -> Result<f64> {
    let mut times = Vec::new();
    tokio::select! {
        ended = condition => ended?,
        failed = write(operator, &mut times) => failed?,
    }
    times.sort();
    let p99 = times.get(times.len() * 99 / 100).unwrap_or(&SPAN);
    Ok(p99.as_secs_f64() * 1000.0)
}

async fn write(operator: &Operator, times: &mut Vec<Duration>) -> Result<()> {
    loop {
        let weight = WeightInfo {
            role: Some("unused".to_owned()),
            weight: times.len() as f64 + 1.0,
        };
        let call = Call {
            r#type: Some(call::Type::UpdateWeights as i32),
            update_weights: Some(call::UpdateWeights {
                weight_infos: vec![weight],
            }),
            ..Call::default()
        };
        let started = Instant::now();
        operator.call(call).await?;
        times.push(started.elapsed());
        tokio::time::sleep(WRITE_PAUSE).await;
    }
}
