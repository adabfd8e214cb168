//! Operators who write and read the weights and quotas of unused roles. These act as registers,
//! whose history can be checked for linearizability.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use crate::history::{Op, Outcome, Registers};
use crate::http::Http;
use crate::world::World;

pub const PATH: &str = "/api/v1";
const OPERATORS: usize = 4;
const KEYS: usize = 4;
pub const WEIGHTS: &str = "weight";
pub const QUOTAS: &str = "quota";

/// Starts the operators. Each call goes to a different member or gateway, and calls overlap.
pub fn start(world: &Arc<World>, stop: &Arc<AtomicBool>) -> Vec<JoinHandle<()>> {
    let values = Arc::new(AtomicU64::new(1));
    (0..OPERATORS)
        .map(|number| {
            let operator = Operator {
                name: format!("operator-{number}"),
                world: Arc::clone(world),
                values: Arc::clone(&values),
                stop: Arc::clone(stop),
            };
            tokio::spawn(operator.run(number as u64))
        })
        .collect()
}

struct Operator {
    name: String,
    world: Arc<World>,
    /// Each value is written once.
    values: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl Operator {
    async fn run(self, number: u64) {
        let settings = &self.world.settings;
        let mut random = StdRng::seed_from_u64(settings.seed ^ (1000 + number));
        let rate = settings.register_rate / OPERATORS as f64;
        let period = Duration::from_secs_f64(1.0 / rate.max(0.001));
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let http = Http::default();
        let mut addresses = self.world.fronts();
        addresses.extend(self.world.gateways());
        let mut calls = tokio::task::JoinSet::new();
        while !self.stop.load(Ordering::Relaxed) {
            ticks.tick().await;
            while calls.try_join_next().is_some() {}
            let address = addresses[random.random_range(0..addresses.len())].clone();
            let family = if random.random_bool(0.5) {
                WEIGHTS
            } else {
                QUOTAS
            };
            let op = if random.random_bool(0.5) {
                let key = format!("{family}/key-{}", random.random_range(0..KEYS));
                let value = self.values.fetch_add(1, Ordering::Relaxed);
                Op::Write { key, value }
            } else {
                let family = family.to_owned();
                Op::Read { family }
            };
            let (http, history) = (http.clone(), self.world.history.clone());
            let name = self.name.clone();
            calls.spawn(async move {
                let body = body(&op);
                let family = family.to_owned();
                let is_read = matches!(op, Op::Read { .. });
                let call = history.invoke(&name, op);
                let mut answer = http.call(&address, PATH, None, &body).await;
                let mut read = None;
                if is_read && answer.end.outcome == Outcome::Ok {
                    read = answer
                        .body
                        .as_ref()
                        .and_then(|body| registers(&family, body));
                    if read.is_none() {
                        answer.end.outcome = Outcome::Unknown;
                        answer.end.error = format!("not understood: {:?}", answer.body);
                    }
                }
                history.complete(&name, call, &answer.end, read);
            });
        }
        calls.join_all().await;
    }
}

fn body(op: &Op) -> Value {
    match op {
        Op::Write { key, value } => {
            let (family, role) = key.split_once('/').unwrap_or((WEIGHTS, key));
            let value = *value as f64;
            if family == WEIGHTS {
                let weight = json!({"role": role, "weight": value});
                json!({"type": "UPDATE_WEIGHTS", "update_weights": {"weight_infos": [weight]}})
            } else {
                let config = json!({"role": role, "limits": {"cpus": {"value": value}}});
                let update = json!({"force": true, "quota_configs": [config]});
                json!({"type": "UPDATE_QUOTA", "update_quota": update})
            }
        }
        Op::Read { family } if family == QUOTAS => json!({"type": "GET_QUOTA"}),
        _ => json!({"type": "GET_WEIGHTS"}),
    }
}

/// Returns the values of all keys of a family.
fn registers(family: &str, body: &Value) -> Option<Registers> {
    let (list, value): (&Value, fn(&Value) -> Option<f64>) = if family == WEIGHTS {
        (&body["get_weights"]["weight_infos"], |w| {
            w["weight"].as_f64()
        })
    } else {
        (&body["get_quota"]["status"]["configs"], |q| {
            q["limits"]["cpus"]["value"].as_f64()
        })
    };
    let is_answer = body["type"] == "GET_WEIGHTS" || body["type"] == "GET_QUOTA";
    let entries = list.as_array().into_iter().flatten();
    let registers = entries.filter_map(|entry| {
        let role = entry["role"].as_str()?;
        Some((format!("{family}/{role}"), value(entry)? as u64))
    });
    is_answer.then(|| registers.filter(|(key, _)| key.contains("/key-")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weight_and_quota_responses_are_parsed() {
        let weights = json!({"type": "GET_WEIGHTS", "get_weights": {"weight_infos": [
            {"weight": 3.0, "role": "key-1"}, {"weight": 2.0, "role": "other"}]}});
        let read = registers(WEIGHTS, &weights).unwrap();
        assert_eq!(read, Registers::from([("weight/key-1".to_owned(), 3)]));
        let quotas = json!({"type": "GET_QUOTA", "get_quota": {"status": {"configs": [
            {"role": "key-0", "limits": {"cpus": {"value": 5.0}}}]}}});
        let read = registers(QUOTAS, &quotas).unwrap();
        assert_eq!(read, Registers::from([("quota/key-0".to_owned(), 5)]));
        assert_eq!(registers(QUOTAS, &json!({"error": 1})), None);
    }
}
