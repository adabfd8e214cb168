//! Shows who causes the load: `GET /clients` and the metrics.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use caprock_admission::Source;
use caprock_master_api::responses::clients::{ClientLoad, OwnerLoad};
use caprock_model::FrameworkId;
use caprock_process::metrics::{Family, Values};
use caprock_registry::Registry;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::Admission;
use crate::Caller;

/// The number of clients that have metrics of their own.
const CLIENTS_WITH_METRICS: usize = 20;

static LOAD: Family = Family {
    name: "master_client_load",
    help: "Fraction of the recent load that one of the 20 busiest clients caused",
};
static RECEIVED: Family = Family {
    name: "master_principal_messages_received",
    help: "Number of calls received from the frameworks of a principal",
};
static PROCESSED: Family = Family {
    name: "master_principal_messages_processed",
    help: "Number of calls from the frameworks of a principal that have passed admission",
};

pub(super) fn principals_of(registry: &Registry) -> BTreeSet<&str> {
    let frameworks = registry.frameworks();
    frameworks
        .filter_map(|it| it.info.principal.as_deref())
        .collect()
}

impl Admission {
    /// Returns the clients, busiest first, and then the owners, largest first.
    pub fn clients(&self, registry: &Registry) -> Vec<ClientLoad> {
        let mut rows = self.busiest(registry);
        rows.extend(registry.usage_by_owner().iter().map(|usage| ClientLoad {
            owner: Some(OwnerLoad {
                name: caprock_master_state::audit::clipped(usage.owner),
                state_bytes: usage.bytes,
                jobs: usage.jobs,
                tasks: usage.tasks,
                roles: usage.roles.len(),
                finished_jobs: usage.finished_jobs,
                secrets: usage.secrets,
            }),
            ..ClientLoad::default()
        }));
        rows
    }

    fn busiest(&self, registry: &Registry) -> Vec<ClientLoad> {
        let ranked = self.usage.lock().ranked(self.started_at.elapsed());
        let total: f64 = ranked.iter().map(|(_, used)| used.cost_per_second).sum();
        let rows = ranked.into_iter().map(|(client, used)| {
            let mut row = ClientLoad {
                principal: client
                    .principal
                    .as_deref()
                    .map(caprock_master_state::audit::clipped),
                load: used.cost_per_second / total.max(f64::MIN_POSITIVE),
                requests_per_second: used.requests_per_second,
                requests: used.requests,
                rejected: used.rejected,
                waiting: self.lanes().iter().map(|it| it.waiting_of(&client)).sum(),
                request_bytes: used.request_bytes,
                ..ClientLoad::default()
            };
            match &client.source {
                Source::Framework(id) => {
                    let framework = registry.framework(&FrameworkId::from(&**id));
                    row.framework_name =
                        framework.map(|it| caprock_master_state::audit::clipped(&it.info.name));
                    row.framework_id = Some(id.to_string());
                }
                Source::Address(address) => {
                    row.address = Some(address.to_string());
                    row.unread_bytes = self.limits.responses().bytes_of(*address);
                }
            }
            row
        });
        rows.collect()
    }

    pub fn counters(&self, registry: &Registry, caller: &Caller, values: &mut Values) {
        let rejected = self.rejected.load(Ordering::Relaxed);
        values.set("caprock/admission/rejected", rejected as f64);
        let evictions = self.limits.responses().evictions();
        values.set("caprock/http/slow_readers_closed", evictions as f64);
        let current = principals_of(registry);
        let mut principals = self.principals.lock();
        principals.retain(|name, _| current.contains(&**name));
        for (principal, messages) in principals.iter() {
            if !caller.sees_framework_principal(principal) {
                continue;
            }
            for (name, family, count) in [
                ("received", &RECEIVED, &messages.received),
                ("processed", &PROCESSED, &messages.processed),
            ] {
                let count = count.load(Ordering::Relaxed) as f64;
                let encoded = encoded(principal);
                values.set(format!("frameworks/{encoded}/messages_{name}"), count);
                values.set_labelled(family, &[("principal", &**principal)], count);
            }
        }
    }

    pub fn gauges(&self, registry: &Registry, caller: &Caller, values: &mut Values) {
        let waiting: usize = self.lanes().iter().map(|lane| lane.waiting()).sum();
        values.set("caprock/admission/waiting", waiting as f64);
        let unread = self.limits.responses().bytes();
        values.set("caprock/http/unread_bytes", unread as f64);
        for row in self.busiest(registry).iter().take(CLIENTS_WITH_METRICS) {
            if !caller.sees_client(row.principal.as_deref()) {
                continue;
            }
            let client = row.framework_id.as_ref().or(row.address.as_ref());
            let labels = [
                ("principal", row.principal.as_deref().unwrap_or_default()),
                ("client", client.map_or("", String::as_str)),
            ];
            values.set_labelled(&LOAD, &labels, row.load);
        }
    }
}

/// The characters that are percent-encoded in the name of a metric.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Encodes a text that a client chose, for use in the name of a metric.
pub fn encoded(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, ENCODED)
}
