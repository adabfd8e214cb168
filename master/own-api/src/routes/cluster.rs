//! The routes that show and change the cluster as a whole.

use caprock_auth::acl::Action::*;
use caprock_auth::policy::Acl::{Filter, Open, Path, PerObject, Require};
use caprock_auth::policy::Realm::{Identity, Jobs, Public, Query, ReadOnly, ReadWrite};
use caprock_auth::policy::{Acl, GET, POST};
use caprock_master_access::admission::Kind;

use super::{Route, openapi};
use crate::api::{Confirmation, Retry, leader, local};
use crate::cluster::{
    agent_problems, explain, kill_task, migration, monitoring, own_log, readiness, settings,
};
use crate::console::pages;
use crate::jobs::{drains, restore};
use crate::{audit, events, openings};

const VIEW_ALL: Acl = Filter(&[ViewRoles, ViewFrameworks, ViewTasks]);
const ADMINISTER: Acl = Require(ManageMembers);

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        local(GET, "/ready", Public, Open, "200 if in contact with a leader and caught up")
            .named("getReadiness").without_slot().to(readiness::ready),
        local(GET, "/openapi.json", Public, Open,
            "OpenAPI description of the routes that are not a Mesos API")
            .named("getDescription").to(openapi::show),
        local(GET, "/metrics", ReadOnly, Path, "Metrics for Prometheus")
            .named("getMetrics").without_slot().to(monitoring::metrics),
        local(GET, "/log", ReadOnly, Require(AccessMesosLogs),
            "The last megabyte of this master's log")
            .named("getMasterLog").to(own_log::show),
        local(GET, "/events", ReadOnly, VIEW_ALL, "Event timeline, as a page or a stream")
            .named("listEvents").to(events::list),
        leader(GET, "/status", Query, VIEW_ALL,
            "Health of the cluster. A member that is not ready answers itself, except with \
             `?leader`")
            .named("getStatus").confirmed_by(Confirmation::QuorumIfAvailable).without_slot()
            .to(pages::status),
        leader(GET, "/allocation", Query, Filter(&[ViewFrameworks, ViewTasks, GetQuotas]),
            "Resources that jobs, frameworks and teams have now, with the quotas of teams")
            .named("getAllocation").without_slot().to(pages::allocation),
        leader(GET, "/audit", ReadOnly, PerObject(&[GetEndpoints]),
            "Audit trail. The caller must also see every role, framework and task, or be an admin \
             of the team that it names")
            .named("listAuditRecords").to(audit::list),
        leader(GET, "/clients", ReadOnly, Path, "Clients, by the load that they cause")
            .named("listClients").without_slot().to(monitoring::clients),
        leader(GET, "/explain", ReadOnly, VIEW_ALL, "Explain an allocation")
            .named("explainAllocation").slot(Kind::Read).to(explain::explain_allocation),
        leader(POST, "/simulate", ReadOnly, Filter(&[ViewRoles, ViewFrameworks]),
            "Simulate an allocation")
            .named("simulateAllocation").slot(Kind::Read).to(explain::simulate_allocation),
        leader(GET, "/agent-problems", ReadOnly, Filter(&[ViewRoles]),
            "Conditions of agents, and volumes that are unclaimed or on unreachable agents")
            .named("listAgentProblems").to(agent_problems::list),
        leader(GET, "/drains", Query, Filter(&[ViewTasks]),
            "Drains in progress, and the instances and batch jobs that each is waiting for")
            .named("listDrains").to(drains::list),
        leader(GET, "/agent-versions", ReadOnly, Open,
            "Kind (Caprock or Mesos), version and memory enforcement of each agent")
            .named("listAgentVersions").to(migration::agent_versions),

        leader(POST, "/kill-task", Jobs, PerObject(&[KillNestedContainers]),
            "Kill a task, with its grace period")
            .named("killTask").idempotent().to(kill_task::kill),
        leader(POST, "/quorum/transfer-leader", ReadWrite, ADMINISTER,
            "Transfer leadership to the member in `{\"to\": ID}`")
            .named("transferLeadership").to(pages::transfer_leadership),
        leader(GET, "/openings", Query, ADMINISTER, "Openings, and their recent callers")
            .named("listOpenings").to(openings::list),
        local(GET, "/openings/callers", Query, ADMINISTER,
            "Recent callers of the openings at this master")
            .named("listOpeningCallers").to(openings::own_callers),
        leader(POST, "/openings", Identity, Require(ManageTokens),
            "Admit a source without credentials, for some purposes")
            .named("createOpening").idempotent().to(openings::open),
        leader(POST, "/openings/close", Identity, Require(ManageTokens),
            "Close the wide opening, or the openings of a source")
            .named("closeOpening").retry(Retry::Exclusive).to(openings::close),
        leader(GET, "/settings", Identity, Require(ManageTokens),
            "Settings of the cluster, without the values of the encrypted ones")
            .named("getSettings").to(settings::show),
        leader(POST, "/settings", Identity, Require(ManageTokens),
            "Change settings of the cluster, or restore their defaults")
            .named("changeSettings").to(settings::change),
        leader(GET, "/migration", Query, ADMINISTER, "State of the migration from Mesos")
            .named("getMigration").to(migration::show),
        leader(POST, "/migration-import", Identity, ADMINISTER,
            "Import agents, frameworks and tasks of a Mesos cluster")
            .named("importFromMesos").idempotent().to(migration::import),
        leader(POST, "/migration-finish", Identity, ADMINISTER, "Declare the migration finished")
            .named("finishMigration").idempotent().to(migration::finish),
        leader(GET, "/restore", Query, ADMINISTER,
            "Actions that a restore or a recovery holds back")
            .named("listHeldActions").to(restore::list),
        leader(POST, "/restore", ReadWrite, ADMINISTER, "Carry out or discard held actions")
            .named("resolveHeldActions").retry(Retry::Exclusive).to(restore::carry_out),
    ]
}
