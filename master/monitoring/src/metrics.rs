//! Metrics of a master under Mesos' names (Mesos: src/master/metrics.cpp, docs/monitoring.md).

mod allocator;
mod cluster;
mod operations;
mod quota;
mod replication;
mod state_size;
mod store;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use caprock_gateway::Gateway;
use caprock_http::prometheus::Kind;
use caprock_leader::{OperationEnds, TaskEnd};
use caprock_master_access::Caller;
use caprock_master_access::admission::Admission;
use caprock_master_access::reads::{Snapshot, role_uses};
use caprock_master_backups::Backups;
use caprock_master_driver::DriverHandle;
use caprock_master_driver::framework_metrics::{self, FrameworkMetrics};
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_driver::takeover::Takeover;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::events::elections;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_master_state::requests::Requests;
use caprock_model::Millis;
use caprock_process::metrics::{Family, Values};
use caprock_process::{clock, host, log_queue, open_files};
use caprock_tls::Tls;

use crate::health_facts::HealthSources;
use crate::leader_health::Health;

static TASK_ENDS: Family = Family {
    name: "master_task_ends",
    help: "Number of tasks that reached a terminal state, by state, source and reason",
};

const STATE_REFUSALS: &str = "caprock/state/refusals";

/// Counters of the leader and of this process that exist from the start, at zero.
const COUNTERS: &[&str] = &[
    "allocator/mesos/allocation_runs",
    "caprock/agent_digests_that_differ",
    "caprock/agents_attached_by_digest",
    "caprock/agents_attached_in_full",
    "caprock/fenced_calls",
    "caprock/fenced_orders",
    "caprock/limits/queue_full",
    "caprock/limits/shortened_updates",
    "caprock/limits/too_large",
    STATE_REFUSALS,
    "caprock/tasks_taken_up",
    "master/dropped_messages",
    "master/http_cache_hits",
    "master/invalid_executor_to_framework_messages",
    "master/invalid_framework_to_executor_messages",
    "master/invalid_operation_status_update_acknowledgements",
    "master/invalid_operation_status_updates",
    "master/invalid_status_update_acknowledgements",
    "master/invalid_status_updates",
    "master/messages_authenticate",
    "master/messages_deactivate_framework",
    "master/messages_decline_offers",
    "master/messages_executor_to_framework",
    "master/messages_exited_executor",
    "master/messages_framework_to_executor",
    "master/messages_kill_task",
    "master/messages_launch_tasks",
    "master/messages_operation_status_update",
    "master/messages_operation_status_update_acknowledgement",
    "master/messages_reconcile_operations",
    "master/messages_reconcile_tasks",
    "master/messages_register_framework",
    "master/messages_register_slave",
    "master/messages_reregister_framework",
    "master/messages_reregister_slave",
    "master/messages_resource_request",
    "master/messages_revive_offers",
    "master/messages_status_update",
    "master/messages_status_update_acknowledgement",
    "master/messages_suppress_offers",
    "master/messages_unregister_framework",
    "master/messages_unregister_slave",
    "master/messages_update_slave",
    "master/recovery_slave_removals",
    "master/slave_registrations",
    "master/slave_removals",
    "master/slave_removals/reason_registered",
    "master/slave_removals/reason_unhealthy",
    "master/slave_removals/reason_unregistered",
    "master/slave_reregistrations",
    "master/slave_shutdowns_canceled",
    "master/slave_shutdowns_completed",
    "master/slave_shutdowns_scheduled",
    "master/slave_unreachable_canceled",
    "master/slave_unreachable_completed",
    "master/slave_unreachable_scheduled",
    "master/tasks_dropped",
    "master/tasks_error",
    "master/tasks_failed",
    "master/tasks_finished",
    "master/tasks_gone",
    "master/tasks_gone_by_operator",
    "master/tasks_killed",
    "master/tasks_lost",
    "master/valid_executor_to_framework_messages",
    "master/valid_framework_to_executor_messages",
    "master/valid_operation_status_update_acknowledgements",
    "master/valid_operation_status_updates",
    "master/valid_status_update_acknowledgements",
    "master/valid_status_updates",
];

/// The parts that metrics are read from.
#[derive(Debug)]
pub struct MetricSources {
    pub config: Arc<MasterConfig>,
    pub started_at: Millis,
    pub store: RegistryStore,
    pub tls: Tls,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub jobs: JobsHandle,
    pub gateway: Gateway,
    pub admission: Arc<Admission>,
    pub backups: Arc<Backups>,
    pub framework_metrics: Arc<FrameworkMetrics>,
    pub health: Arc<Health>,
    pub health_sources: Arc<HealthSources>,
    pub takeover: Arc<Takeover>,
    pub requests: Arc<Requests>,
}

/// Returns the metrics of this member that the caller may see. Cluster metrics are zero on
/// followers, so that a sum over all masters is correct.
pub fn snapshot(from: &MetricSources, caller: &Caller) -> Values {
    let mut values = counters(from, caller);
    values.extend(gauges(from, caller));
    values
}

/// Returns the same metrics, grouped into counters and gauges.
pub fn by_kind(from: &MetricSources, caller: &Caller) -> [(Kind, Values); 2] {
    [
        (Kind::Counter, counters(from, caller)),
        (Kind::Gauge, gauges(from, caller)),
    ]
}

/// Returns the counters, which only increase while this member is the leader.
fn counters(from: &MetricSources, caller: &Caller) -> Values {
    let mut values = Values::default();
    for name in COUNTERS {
        values.set(*name, 0.0);
    }
    operations::counters(&OperationEnds::default(), &mut values);
    if from.store.leads() {
        let view = from.published.view();
        operations::counters(&view.operation_ends, &mut values);
        for (name, value) in &view.metrics {
            values.set(*name, *value);
        }
        let refused = from.published.state_refusals.of(&view) as f64;
        *values.named.entry(STATE_REFUSALS.to_owned()).or_default() += refused;
        for (end, count) in &view.task_ends {
            count_end(end, *count as f64, &mut values);
        }
        if from.config.publish_per_framework_metrics {
            let snapshot = Snapshot::take(&from.published);
            from.framework_metrics.write(&snapshot, caller, &mut values);
            framework_metrics::task_ends(&snapshot, caller, &mut values);
        }
    }
    for (name, count) in from.requests.messages() {
        values.set(name, count as f64);
    }
    from.backups.counters(&mut values);
    log_queue::counters(&mut values);
    let (transfers, stays) = (from.health.transfers(), from.health.stays());
    values.set("caprock/hygiene/transfers", transfers as f64);
    values.set("caprock/hygiene/stays", stays as f64);
    from.jobs.counters(&mut values);
    let dropped = from.driver.dropped_messages();
    values.set("caprock/limits/dropped_messages", dropped as f64);
    let registry = from.published.registry_to_keep();
    // Every member has the same value, so that it does not start again at an election.
    let leaderless = elections::leaderless_total(&registry);
    values.set(
        "caprock/quorum/leaderless_seconds",
        leaderless.seconds_f64(),
    );
    from.admission.counters(&registry, caller, &mut values);
    for (class, count) in from.requests.by_class() {
        values.set(format!("caprock/http/responses_{class}xx"), count as f64);
    }
    values
}

/// Adds a counter such as `master/task_lost/source_master/reason_slave_removed`. These names keep
/// Mesos' old word for agents.
fn count_end(end: &TaskEnd, count: f64, values: &mut Values) {
    let words = [
        end.state.as_str_name(),
        end.source.as_str_name(),
        end.reason.as_str_name(),
    ];
    let words = words.map(str::to_lowercase);
    let name = format!("master/{}", words.join("/"));
    values.set(name.replace("_agent", "_slave"), count);
    let [state, source, reason] = words.each_ref().map(String::as_str);
    let labels = [("state", state), ("source", source), ("reason", reason)];
    values.set_labelled(&TASK_ENDS, &labels, count);
}

/// Returns the gauges.
fn gauges(from: &MetricSources, caller: &Caller) -> Values {
    let mut values = Values::default();
    process(from, &mut values);
    log(from, &mut values);
    health(from, &mut values);
    from.backups.gauges(&mut values);
    host::gauges(&mut values);
    open_files::gauges(&mut values);
    values.set("caprock/certificate_end_secs", from.tls.certificate_end());
    from.jobs.gauges(&mut values);
    caprock_master_driver::takeover::gauges(
        &from.takeover,
        &from.published,
        from.store.leads(),
        &mut values,
    );
    store::gauges(&from.health_sources.admin.trees, &mut values);
    state_size::gauges(&from.published, caller, &mut values);
    let registry = from.published.registry_to_keep();
    from.admission.gauges(&registry, caller, &mut values);
    let leads = from.store.leads();
    let snapshot = leads.then(|| Snapshot::take(&from.published));
    cluster::gauges(snapshot.as_ref(), &mut values);
    verdict::gauges(&from.health_sources, snapshot.as_ref(), &mut values);
    operations::gauges(snapshot.as_ref(), &mut values);
    let timings = &from.published.timings;
    let allocation = "allocator/mesos/allocation_run";
    timings.allocation_run.write(allocation, &mut values);
    let latency = "allocator/mesos/allocation_run_latency";
    timings.allocation_run_latency.write(latency, &mut values);
    timings
        .state_store
        .write("registrar/state_store", &mut values);
    if let Some(snapshot) = &snapshot {
        let mut uses = role_uses(snapshot, None);
        uses.retain(|role, _| caller.sees_role(role.as_str()));
        let excluded = &from.published.config().fair_sharing_excluded_resource_names;
        allocator::gauges(snapshot, &uses, excluded, &mut values);
        quota::gauges(snapshot, &uses, caller, &mut values);
        if from.config.publish_per_framework_metrics {
            framework_metrics::gauges(snapshot, caller, &mut values);
        }
    }
    values
}

fn process(from: &MetricSources, values: &mut Values) {
    let open = from.published.open();
    let uptime = clock::now().since(from.started_at);
    values.set("master/uptime_secs", uptime.0 as f64 / 1_000.0);
    values.set(
        "master/elected",
        f64::from(u8::from(from.store.is_serving())),
    );
    values.set("master/event_queue_messages", 0.0);
    values.set(
        "master/event_queue_dispatches",
        from.driver.queue_length() as f64,
    );
    values.set(
        "master/event_queue_http_requests",
        from.requests.in_flight() as f64,
    );
    let subscribers = from.published.change_watchers() as f64;
    values.set("master/operator_event_stream_subscribers", subscribers);
    values.set("allocator/mesos/event_queue_dispatches", 0.0);
    values.set("allocator/event_queue_dispatches", 0.0);
    values.set("caprock/scheduler_streams", open.scheduler_streams as f64);
    values.set("caprock/agent_streams", open.agent_streams as f64);
    values.set(
        "caprock/gateway_streams",
        from.gateway.session_count() as f64,
    );
    values.set("caprock/timers", open.timers as f64);
}

fn log(from: &MetricSources, values: &mut Values) {
    let status = from.store.status();
    let caught_up_in = from.store.caught_up_in();
    values.set(
        "registrar/state_fetch_ms",
        caught_up_in.as_secs_f64() * 1_000.0,
    );
    let size = from.published.registry_bytes();
    values.set("registrar/registry_size_bytes", size as f64);
    let queued = status
        .last_log_index
        .0
        .saturating_sub(status.applied_index.0);
    values.set("registrar/queued_operations", queued as f64);
    values.set(
        "registrar/log/recovered",
        f64::from(u8::from(status.leader.is_some())),
    );
    values.set("registrar/log/ensemble_size", status.members.len() as f64);
    let is_ready = from.store.why_not_ready().is_none();
    values.set("caprock/ready", f64::from(u8::from(is_ready)));
    let voters = status.members.iter().filter(|member| member.voter).count();
    values.set("caprock/quorum/voters", voters as f64);
    let tolerance = from.store.failure_tolerance().unwrap_or(0);
    values.set("caprock/quorum/failure_tolerance", f64::from(tolerance));
    replication::gauges(&from.store, values);
    let differing =
        caprock_master_state::events::differing_members(&from.published.registry_to_keep());
    values.set("caprock/quorum/differing_members", differing.len() as f64);
    values.set("caprock/log/term", status.term as f64);
    values.set("caprock/log/last_index", status.last_log_index.0 as f64);
    values.set(
        "caprock/log/committed_index",
        status.committed_index.0 as f64,
    );
    values.set("caprock/log/applied_index", status.applied_index.0 as f64);
    values.set("caprock/log/snapshot_index", status.snapshot_index.0 as f64);
    values.set(
        "caprock/log/has_quorum_lease",
        f64::from(u8::from(status.has_quorum_lease)),
    );
    values.set(
        "caprock/log/election_timeout_ms",
        from.store.election_timeout().as_millis() as f64,
    );
}

/// Adds the leader health metrics. A leader that exceeds their limits transfers leadership.
fn health(from: &MetricSources, values: &mut Values) {
    let reading = from.health.reading(&from.store);
    let ms = |duration: Duration| duration.as_secs_f64() * 1_000.0;
    values.set("caprock/hygiene/fsync_p99_ms", ms(reading.fsync));
    let delay = ms(reading.loop_delay);
    values.set("caprock/hygiene/loop_delay_p99_ms", delay);
}
