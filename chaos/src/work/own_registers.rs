//! Jobs and secrets as registers, whose history can be checked for linearizability. A write is
//! repeated under one idempotency key until its outcome is known, and counts as one operation.
//!
//! A job's register is a variable of a schedule, which several clients write. The value of a secret
//! cannot be read, so its register is its version, and it has one writer. A write that is applied
//! twice then shows as a version that nobody wrote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Method;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::history::{Op, Outcome, Registers};
use crate::http::Http;
use crate::world::World;

const CLIENTS: u64 = 3;
const PAUSE: Duration = Duration::from_millis(200);
const JOB: &str = "register";

pub fn start(world: &Arc<World>, stop: &Arc<AtomicBool>) -> Vec<JoinHandle<()>> {
    let start = |number| {
        let client = Client {
            name: format!("registers-{number}"),
            world: Arc::clone(world),
            stop: Arc::clone(stop),
            http: Http::default(),
            random: StdRng::seed_from_u64(world.settings.seed ^ (2000 + number)),
        };
        tokio::spawn(client.run(number))
    };
    (0..CLIENTS).map(start).collect()
}

struct Client {
    name: String,
    world: Arc<World>,
    stop: Arc<AtomicBool>,
    http: Http,
    random: StdRng,
}

impl Client {
    async fn run(mut self, number: u64) {
        let (mut round, mut version) = (0, 0);
        while !self.stop.load(Ordering::Relaxed) {
            round += 1;
            match self.random.random_range(0..4) {
                0 => {
                    let value = round * CLIENTS + number;
                    let spec = json!({"name": JOB, "user": "root", "command": "true",
                        "schedule": "0 0 29 2 *", "env": {"VALUE": value.to_string()}});
                    let request = (Method::POST, "/jobs");
                    self.write(round, "job/value", value, request, &spec).await;
                }
                1 => {
                    let (key, path) = (format!("secret/s{number}"), format!("/secrets/s{number}"));
                    let (request, body) = ((Method::PUT, path.as_str()), json!(round));
                    let outcome = self.write(round, &key, version + 1, request, &body).await;
                    version += u64::from(outcome == Outcome::Ok);
                }
                2 => {
                    self.read("job", &format!("/jobs/{JOB}"), job_register)
                        .await;
                }
                _ => self.read("secret", "/secrets", secret_registers).await,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn address(&mut self) -> String {
        let addresses = [self.world.fronts(), self.world.gateways()].concat();
        let address = addresses.choose(&mut self.random);
        address.cloned().unwrap_or_default()
    }

    async fn write(
        &mut self,
        round: u64,
        key: &str,
        value: u64,
        (method, path): (Method, &str),
        body: &Value,
    ) -> Outcome {
        let (history, key) = (self.world.history.clone(), key.to_owned());
        let call = history.invoke(&self.name, Op::Write { key, value });
        let (key, mut is_in_doubt) = (format!("{}-{round}", self.name), false);
        let end = loop {
            let address = self.address();
            let attempt = self
                .http
                .send_once(method.clone(), &address, path, &key, body);
            let mut end = attempt.await.end;
            // The rejection of a retry does not prove that the earlier attempts had no effect.
            if is_in_doubt && end.outcome == Outcome::Fail {
                end.outcome = Outcome::Unknown;
            }
            is_in_doubt = end.outcome == Outcome::Unknown;
            if !is_in_doubt || self.stop.load(Ordering::Relaxed) {
                break end;
            }
            tokio::time::sleep(PAUSE).await;
        };
        history.complete(&self.name, call, &end, None);
        end.outcome
    }

    async fn read(&mut self, family: &str, path: &str, parse: fn(&Value) -> Option<Registers>) {
        let (address, family) = (self.address(), family.to_owned());
        let history = &self.world.history;
        let call = history.invoke(&self.name, Op::Read { family });
        let mut answer = self.http.get(&address, path).await;
        let read = match answer.end.status {
            Some(200) => answer.body.as_ref().and_then(parse),
            Some(404) => Some(Registers::new()),
            _ => None,
        };
        if read.is_some() {
            answer.end.outcome = Outcome::Ok;
        } else if answer.end.outcome == Outcome::Ok {
            crate::nemesis::complain(&self.world, &format!("{path}: {:?}", answer.body));
        }
        history.complete(&self.name, call, &answer.end, read);
    }
}

fn job_register(detail: &Value) -> Option<Registers> {
    let value = detail["spec"]["env"]["VALUE"].as_str()?.parse().ok()?;
    Some([("job/value".to_owned(), value)].into())
}

fn secret_registers(list: &Value) -> Option<Registers> {
    let register = |it: &Value| {
        Some((
            format!("secret/{}", it["name"].as_str()?),
            it["version"].as_u64()?,
        ))
    };
    list.as_array()?.iter().map(register).collect()
}
