//! Per-framework metrics (Mesos: `FrameworkMetrics` in src/master/metrics.cpp). Calls and events
//! are counted as they pass, and the rest is read from the registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_master_access::Caller;
use caprock_master_access::admission::encoded;
use caprock_master_access::reads::Snapshot;
use caprock_master_state::published::Published;
use caprock_model::FrameworkId;
use caprock_model::task::is_terminal;
use caprock_process::metrics::{Family, Values};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::{Call, Event};
use caprock_registry::{Framework, Registry};
use parking_lot::Mutex;

static CALLS: Family = Family {
    name: "master_framework_calls",
    help: "Number of calls received from a framework, by type",
};
static EVENTS: Family = Family {
    name: "master_framework_events",
    help: "Number of events sent to a framework, by type",
};
static OPERATIONS: Family = Family {
    name: "master_framework_operations",
    help: "Number of offer operations requested by a framework, by type",
};
static OFFERS: Family = Family {
    name: "master_framework_offers",
    help: "Number of offers sent to a framework, by outcome",
};
static TASKS_ENDED: Family = Family {
    name: "master_framework_tasks_ended",
    help: "Number of terminal tasks of a framework, by state",
};
static TASKS: Family = Family {
    name: "master_framework_tasks",
    help: "Number of active tasks of a framework, by state",
};
static SUBSCRIBED: Family = Family {
    name: "master_framework_subscribed",
    help: "1 while the scheduler of a framework is connected",
};
static SUPPRESSED: Family = Family {
    name: "master_framework_role_suppressed",
    help: "1 while a framework has suppressed offers for a role",
};

/// Counts by category and by the type of call, event or operation.
type Counts = BTreeMap<(&'static str, &'static str), u64>;

/// The per-framework counters of a master.
#[derive(Debug)]
pub struct FrameworkMetrics {
    /// `--publish-per-framework-metrics`.
    is_enabled: bool,
    published: Arc<Published>,
    traffic: Traffic,
}

impl FrameworkMetrics {
    pub fn new(is_enabled: bool, published: Arc<Published>) -> Self {
        Self {
            is_enabled,
            published,
            traffic: Traffic::default(),
        }
    }

    /// Counts a call, if per-framework metrics are enabled and the framework is known.
    pub fn count_call(&self, call: &Call) {
        let known = |id: &caprock_proto::mesos::v1::FrameworkId| {
            let registry = self.published.registry();
            registry.framework(&FrameworkId::from(id)).is_some()
        };
        let id = call.framework_id.as_ref();
        if self.is_enabled && id.is_some_and(known) {
            self.traffic.count_call(call);
        }
    }

    /// Counts an event sent to a framework, if per-framework metrics are enabled.
    pub fn count_event(&self, framework: &FrameworkId, event: &Event) {
        if !self.is_enabled {
            return;
        }
        if event.subscribed.is_some() {
            let registry = self.published.registry();
            self.traffic.prune_removed(&registry);
        }
        self.traffic.count_event(framework, event);
    }

    /// Adds the counters to a response.
    pub fn write(&self, snapshot: &Snapshot, caller: &Caller, values: &mut Values) {
        self.traffic.write(snapshot, caller, values);
    }
}

/// Counts the calls of frameworks and the events sent to them while this member led.
#[derive(Debug, Default)]
struct Traffic(Mutex<BTreeMap<FrameworkId, Counts>>);

impl Traffic {
    /// Counts a call of a framework. SUBSCRIBE is counted when it is answered, because a new
    /// framework has no ID until then.
    pub fn count_call(&self, call: &Call) {
        let Some(id) = &call.framework_id else { return };
        if call.subscribe.is_some() {
            return;
        }
        self.count(&FrameworkId::from(id), |add| {
            add("calls", "", 1);
            add("calls", call.r#type().as_str_name(), 1);
            if let Some(decline) = &call.decline {
                add("offers/declined", "", decline.offer_ids.len());
            }
            let Some(accept) = &call.accept else { return };
            add("offers/accepted", "", accept.offer_ids.len());
            add("operations", "", accept.operations.len());
            for operation in &accept.operations {
                add("operations", operation.r#type().as_str_name(), 1);
            }
        });
    }

    /// Counts an event that was sent to a framework.
    pub fn count_event(&self, framework: &FrameworkId, event: &Event) {
        self.count(framework, |add| {
            add("events", "", 1);
            add("events", event.r#type().as_str_name(), 1);
            if event.subscribed.is_some() {
                add("calls", "", 1);
                add("calls", "SUBSCRIBE", 1);
            }
            if let Some(offers) = &event.offers {
                add("offers/sent", "", offers.offers.len());
            }
            if event.rescind.is_some() {
                add("offers/rescinded", "", 1);
            }
        });
    }

    fn count(
        &self,
        framework: &FrameworkId,
        tell: impl FnOnce(&mut dyn FnMut(&'static str, &'static str, usize)),
    ) {
        let mut all = self.0.lock();
        let counts = all.entry(framework.clone()).or_default();
        tell(&mut |what, kind, amount| *counts.entry((what, kind)).or_default() += amount as u64);
    }

    /// Drops the counts of frameworks that do not exist any more. Must be called when a framework
    /// subscribes, so that such counts do not accumulate.
    pub fn prune_removed(&self, registry: &Registry) {
        let mut all = self.0.lock();
        all.retain(|id, _| registry.framework(id).is_some());
    }

    /// Adds the counts of the existing frameworks.
    pub fn write(&self, snapshot: &Snapshot, caller: &Caller, values: &mut Values) {
        let all = self.0.lock();
        for (id, counts) in &*all {
            let framework = snapshot.registry.framework(id);
            let Some(framework) = framework.filter(|it| caller.sees_framework(it)) else {
                continue;
            };
            let mut of = FrameworkWriter::new(framework, values);
            for ((what, kind), count) in counts {
                let count = *count as f64;
                let (family, kind) = match (*what, kind.to_lowercase()) {
                    // Compute the sum over all types.
                    ("calls" | "events" | "operations", kind) if kind.is_empty() => {
                        of.set_sum(what, count);
                        continue;
                    }
                    ("calls", kind) => (&CALLS, kind),
                    ("events", kind) => (&EVENTS, kind),
                    ("operations", kind) => (&OPERATIONS, kind),
                    (what, _) => (&OFFERS, what.replace("offers/", "")),
                };
                let group = what.split('/').next().unwrap_or_default();
                of.set(
                    &format!("{group}/{kind}"),
                    family,
                    &[("type", &kind)],
                    count,
                );
            }
        }
    }
}

/// Adds each framework's terminal task counts.
pub fn task_ends(snapshot: &Snapshot, caller: &Caller, values: &mut Values) {
    let frameworks = snapshot.registry.frameworks();
    for framework in frameworks.filter(|it| caller.sees_framework(it)) {
        let mut of = FrameworkWriter::new(framework, values);
        for state in states().filter(|state| is_terminal(*state)) {
            let ended = (framework.id.clone(), state);
            let count = snapshot.view.framework_task_ends.get(&ended);
            let count = count.copied().unwrap_or(0) as f64;
            let state = lower(state);
            let name = format!("tasks/terminal/{state}");
            of.set(&name, &TASKS_ENDED, &[("state", &state)], count);
        }
    }
}

fn states() -> impl Iterator<Item = TaskState> {
    // The numeric values of the task states are consecutive.
    (0..).map_while(|number| TaskState::try_from(number).ok())
}

fn lower(state: TaskState) -> String {
    state.as_str_name().to_lowercase()
}

/// Adds each framework's gauges from the registry.
pub fn gauges(snapshot: &Snapshot, caller: &Caller, values: &mut Values) {
    let frameworks = snapshot.registry.frameworks();
    for framework in frameworks.filter(|it| caller.sees_framework(it)) {
        let mut of = FrameworkWriter::new(framework, values);
        let subscribed = u8::from(snapshot.is_connected(framework));
        of.set("subscribed", &SUBSCRIBED, &[], subscribed.into());
        for role in framework
            .roles
            .iter()
            .filter(|it| caller.sees_role(it.as_str()))
        {
            let suppressed = u8::from(framework.suppressed.contains(role));
            let name = format!("roles/{role}/suppressed");
            let label = [("role", role.as_str())];
            of.set(&name, &SUPPRESSED, &label, suppressed.into());
        }
        let mut active = BTreeMap::from_iter(states().map(|state| (state, 0)));
        for task in framework.tasks.values() {
            *active.entry(task.latest_state).or_default() += 1;
        }
        active.insert(
            TaskState::TaskUnreachable,
            framework.unreachable_tasks.size(),
        );
        for (state, count) in active.into_iter().filter(|(state, _)| !is_terminal(*state)) {
            let state = lower(state);
            let name = format!("tasks/active/{state}");
            of.set(&name, &TASKS, &[("state", &state)], count as f64);
        }
    }
}

/// A writer for one framework's metrics.
struct FrameworkWriter<'a> {
    framework: &'a Framework,
    prefix: String,
    values: &'a mut Values,
}

impl<'a> FrameworkWriter<'a> {
    fn new(framework: &'a Framework, values: &'a mut Values) -> Self {
        let name = encoded(&framework.info.name);
        Self {
            framework,
            prefix: format!("master/frameworks/{name}/{}/", framework.id),
            values,
        }
    }

    /// Sets the total over all labels of a metric.
    fn set_sum(&mut self, name: &str, value: f64) {
        self.values.set(format!("{}{name}", self.prefix), value);
    }

    fn set(
        &mut self,
        name: &str,
        family: &'static Family,
        labels: &[(&'static str, &str)],
        value: f64,
    ) {
        self.set_sum(name, value);
        let own = [
            ("framework", self.framework.info.name.as_str()),
            ("framework_id", self.framework.id.as_str()),
        ];
        let labels = [&own, labels].concat();
        self.values.set_labelled(family, &labels, value);
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    #[test]
    fn calls_and_events_are_counted_by_type() {
        let traffic = Traffic::default();
        let call = r#"{"type":"ACCEPT","framework_id":{"value":"F"},"accept":{
            "offer_ids":[{"value":"a"},{"value":"b"}],"operations":[{"type":"RESERVE"}]}}"#;
        traffic.count_call(&Call::from_json(call.as_bytes()).unwrap());
        let event = Event::from_json(br#"{"type":"HEARTBEAT"}"#).unwrap();
        traffic.count_event(&FrameworkId::from("F"), &event);
        let all = traffic.0.lock();
        let counts = &all[&FrameworkId::from("F")];
        assert_eq!(counts[&("calls", "ACCEPT")], 1);
        assert_eq!(counts[&("offers/accepted", "")], 2);
        assert_eq!(counts[&("operations", "RESERVE")], 1);
        assert_eq!(counts[&("events", "HEARTBEAT")], 1);
        drop(all);
        traffic.prune_removed(&Registry::new(caprock_registry::Limits::default()));
        assert!(traffic.0.lock().is_empty());
    }
}
