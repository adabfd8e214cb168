//! How a scheduler handles the events of its stream.

use std::sync::Arc;

use serde_json::Value;

use super::calls::{self, CPUS, MEM};
use super::scheduler::{Connected, Scheduler};
use crate::history::{Op, Outcome, Update, What};

/// The maximum number of tasks per ACCEPT.
const TASKS_PER_OFFER: usize = 10;

impl Scheduler {
    /// Records an event and acts on it.
    pub fn take(&mut self, connected: &Connected, event: &Value) {
        let kind = text(&event["type"]).to_owned();
        let mut update = None;
        let mut detail = String::new();
        match kind.as_str() {
            "SUBSCRIBED" => {
                let id = text(&event["subscribed"]["framework_id"]["value"]).to_owned();
                detail.clone_from(&id);
                self.framework = Some(id);
            }
            "OFFERS" => {
                let offers = event["offers"]["offers"].as_array();
                for offer in offers.into_iter().flatten() {
                    detail.push_str(text(&offer["id"]["value"]));
                    detail.push(' ');
                    self.offered(connected, offer);
                }
            }
            "UPDATE" => {
                let status = &event["update"]["status"];
                update = Some(self.updated(connected, status));
            }
            "RESCIND" => text(&event["rescind"]["offer_id"]["value"]).clone_into(&mut detail),
            "ERROR" => text(&event["error"]["message"]).clone_into(&mut detail),
            "FAILURE" => detail = event["failure"].to_string(),
            _ => {}
        }
        let what = What::Event {
            stream: connected.number,
            event: kind.clone(),
            update,
            detail,
        };
        self.shared.history.note(&self.shared.name, what);
        if kind == "SUBSCRIBED" {
            // Reconcile, as every scheduler should, because updates may have been missed.
            self.reconcile(connected, Vec::new());
        }
    }

    fn updated(&self, connected: &Connected, status: &Value) -> Update {
        let update = Update {
            task: text(&status["task_id"]["value"]).to_owned(),
            state: text(&status["state"]).to_owned(),
            uuid: status["uuid"].as_str().map(str::to_owned),
            reason: text(&status["reason"]).to_owned(),
            source: text(&status["source"]).to_owned(),
        };
        self.shared.book().heard(&update.task, &update.state);
        if let (Some(uuid), Some(framework)) = (&update.uuid, &self.framework) {
            let op = Op::Acknowledge {
                task: update.task.clone(),
                uuid: uuid.clone(),
            };
            let call = calls::acknowledge(framework, status);
            // An unacknowledged update is resent, so failures are ignored.
            self.send(connected, op, call, |_| {});
        }
        update
    }

    /// Launches waiting tasks, or declines the offer.
    fn offered(&self, connected: &Connected, offer: &Value) {
        let Some(framework) = &self.framework else {
            return;
        };
        let id = text(&offer["id"]["value"]).to_owned();
        let agent = text(&offer["agent_id"]["value"]);
        let room = room(&offer["resources"]);
        let chosen: Vec<_> = {
            let mut book = self.shared.book();
            let count = book.waiting.len().min(room).min(TASKS_PER_OFFER);
            let chosen: Vec<_> = book.waiting.drain(..count).collect();
            for (task, kind) in &chosen {
                book.launch(task, *kind, agent);
            }
            chosen
        };
        if chosen.is_empty() {
            let call = calls::decline(framework, &id);
            self.send(connected, Op::Decline { offer: id }, call, |_| {});
            return;
        }
        let infos: Vec<Value> = chosen
            .iter()
            .map(|(task, kind)| self.shared.tasks.task(task, *kind, agent))
            .collect();
        let tasks: Vec<String> = chosen.into_iter().map(|(task, _)| task).collect();
        let call = calls::accept(framework, &id, &infos);
        let shared = Arc::clone(&self.shared);
        let op = Op::Accept {
            tasks: tasks.clone(),
        };
        self.send(connected, op, call, move |end| {
            let (accepted, refused) = (end.outcome == Outcome::Ok, end.outcome == Outcome::Fail);
            let mut book = shared.book();
            for task in &tasks {
                book.answered(task, accepted, refused);
            }
        });
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns how many tasks fit into the offer's unreserved resources. The first may also need an
/// executor, and each command needs its own.
fn room(resources: &Value) -> usize {
    let amount = |name: &str| -> f64 {
        let resources = resources.as_array().into_iter().flatten();
        let of_name = resources.filter(|r| r["name"] == name && r["reservations"].is_null());
        of_name.filter_map(|r| r["scalar"]["value"].as_f64()).sum()
    };
    let by_cpus = amount("cpus") / (CPUS + 0.1) - 1.0;
    let by_mem = amount("mem") / (MEM + 32.0) - 1.0;
    by_cpus.min(by_mem).max(0.0) as usize
}
