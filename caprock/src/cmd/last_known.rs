//! Reads that prefer a master's last known state to no answer.

use std::pin::pin;
use std::time::Duration;

use caprock_client::Operator;

use super::outage::is_outage;
use crate::cli::Target;
use crate::output;

/// How long only a current answer is accepted. It is longer than an election.
const HEAD_START: Duration = Duration::from_secs(2);
/// How long the leader then has to find an object that the stale state lacks.
const SECOND_OPINION: Duration = Duration::from_secs(5);
/// A younger state is as good as a current one.
const REPORTED_AGE_MIN: Duration = Duration::from_secs(1);

/// Creates a client that asks each master once, instead of waiting for a leader.
pub fn impatient(target: &Target) -> Operator {
    Operator::new(target.masters.clone(), Duration::ZERO)
}

/// Reads through `operator`, or from the last known state while no leader answers.
pub async fn read<T>(
    target: &Target,
    operator: &Operator,
    read: impl AsyncFn(&Operator) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let local = impatient(target).last_known();
    prefer(
        Box::pin(read(operator)),
        Box::pin(with_age(&local, read(&local))),
    )
    .await
}

/// Awaits a request of this client, and warns if its answer is stale.
pub async fn with_age<T>(operator: &Operator, request: impl Future<Output = T>) -> T {
    let answer = request.await;
    let age = operator.state_age();
    if age > REPORTED_AGE_MIN {
        let age = output::ago(0, age.as_millis().try_into().unwrap_or(i64::MAX));
        eprintln!("warning: no leader is available; using the last known state, from {age} ago");
    }
    answer
}

/// Returns the result of `current`, unless the masters cannot give one soon and `fallback` can.
pub async fn prefer<T>(
    current: impl Future<Output = anyhow::Result<T>>,
    fallback: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let (mut current, mut fallback) = (pin!(current), pin!(fallback));
    let delayed = async {
        tokio::time::sleep(HEAD_START).await;
        fallback.as_mut().await
    };
    let (result, refusal) = tokio::select! {
        biased;
        result = &mut current => (result, None),
        stale = delayed => match stale {
            Ok(value) => return Ok(value),
            Err(error) if is_outage(&error) => (current.await, Some(error)),
            Err(refusal) => match tokio::time::timeout(SECOND_OPINION, current).await {
                Ok(result) => (result, Some(refusal)),
                Err(_elapsed) => return Err(refusal),
            },
        },
    };
    if !result.as_ref().is_err_and(is_outage) {
        return result;
    }
    let stale = match refusal {
        Some(refusal) => Err(refusal),
        None => fallback.await,
    };
    match stale.as_ref().is_err_and(is_outage) {
        true => result,
        false => stale,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mistyped_name_is_reported_although_no_leader_ever_answers() {
        let read = prefer::<()>(std::future::pending(), async {
            anyhow::bail!("unknown job")
        });
        let result = tokio::time::timeout(Duration::from_secs(60), read).await;
        assert_eq!(result.unwrap().unwrap_err().to_string(), "unknown job");
    }
}
