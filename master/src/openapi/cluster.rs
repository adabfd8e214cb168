//! Describes the routes that show and change the cluster as a whole.

use std::collections::BTreeMap;

use caprock_explain::Answer;
use caprock_explain::simulate::Simulation;
use caprock_health::Verdict;
use caprock_jobs::hold;
use caprock_login::api::{LoginProgress, LoginStatus, LoginStep};
use caprock_mesos::migrate::Progress;
use clap::ValueEnum;
use http::StatusCode;
use serde_json::{Map, Value, json};

use super::operation::{Api, TEXT};
use crate::agent_problems::AgentProblems;
use crate::console::{Timed, Transfer, Transferred};
use crate::events::{self, Page};
use crate::http::{AgentVersion, Experiment, KillTask};
use crate::secrets::identity::http::OpenIdConfiguration;
use crate::{ClientLoad, audit, teams};

pub(super) fn describe(api: &mut Api) {
    api.route("GET /openapi.json", "getDescription")
        .returns::<Map<String, Value>>();
    api.route("GET /ready", "getReadiness")
        .returns_as::<String>(TEXT);
    api.route("GET /metrics", "getMetrics")
        .returns_as::<String>(TEXT);
    api.route("GET /log", "getMasterLog")
        .returns_as::<String>(TEXT);
    // The parameter counts with any value.
    let only_true = json!({"type": "boolean", "const": true});
    api.route("GET /status", "getStatus")
        .in_team()
        .parameter(
            "query",
            "leader",
            only_true,
            "Accepts only the leader's verdict.",
        )
        .returns::<Timed<Verdict>>();
    api.route("GET /clients", "listClients")
        .returns::<Vec<ClientLoad>>();
    api.route("GET /agent-problems", "listAgentProblems")
        .returns::<Vec<AgentProblems>>();
    api.route("GET /agent-versions", "listAgentVersions")
        .returns::<BTreeMap<String, AgentVersion>>();
    api.route("POST /kill-task", "killTask")
        .idempotent()
        .body::<KillTask>()
        .status(StatusCode::ACCEPTED);
    api.route("POST /quorum/transfer-leader", "transferLeadership")
        .body::<Transfer>()
        .returns::<Timed<Transferred>>();
    describe_tokens(api);
    describe_teams(api);
    describe_history(api);
    describe_allocation(api);
    describe_migration(api);
    describe_restore(api);
}

fn describe_tokens(api: &mut Api) {
    api.route("GET /login", "getLogin")
        .identifies_caller()
        .returns::<Timed<LoginStatus>>();
    api.route("PUT /login", "extendLogin")
        .identifies_caller()
        .returns::<Timed<LoginStatus>>();
    api.route("POST /login", "logIn")
        .body::<LoginStep>()
        .returns::<Timed<LoginProgress>>();
    api.route(
        "GET /.well-known/openid-configuration",
        "getOpenIdConfiguration",
    )
    .returns::<OpenIdConfiguration>();
    // RFC 7517 defines the fields of a key.
    api.route("GET /.well-known/jwks.json", "getKeySet")
        .returns::<BTreeMap<String, Vec<Map<String, Value>>>>();
}

fn describe_teams(api: &mut Api) {
    let (team, principal) = ("The name of the team.", "The principal of the member.");
    api.route("GET /teams", "listTeams")
        .in_team()
        .returns::<teams::TeamList<'_>>();
    api.route("POST /teams", "createTeam")
        .idempotent()
        .body::<teams::Settings>()
        .returns::<teams::Changed>();
    api.route("PUT /teams/{team}", "updateTeam")
        .path("team", team)
        .idempotent()
        .body::<teams::Settings>()
        .returns::<teams::Changed>();
    api.route("DELETE /teams/{team}", "deleteTeam")
        .path("team", team)
        .idempotent()
        .returns::<teams::Changed>();
    api.route("PUT /teams/{team}/members/{principal}", "setTeamMember")
        .path("team", team)
        .path("principal", principal)
        .idempotent()
        .optional_body::<teams::Membership>()
        .returns::<teams::Changed>();
    api.route(
        "DELETE /teams/{team}/members/{principal}",
        "removeTeamMember",
    )
    .path("team", team)
    .path("principal", principal)
    .idempotent()
    .returns::<teams::Changed>();
}

fn describe_history(api: &mut Api) {
    let since = "The maximum age, such as `12h`.";
    let kinds = format!(
        "Kinds, separated by commas: {}.",
        events::kinds().join(", ")
    );
    let limit = json!({"type": "integer", "minimum": 1, "maximum": events::LIMIT_MAX});
    api.route("GET /events", "listEvents")
        .query::<u64>(
            "after",
            "Returns the oldest events after this index instead of the newest.",
        )
        .query::<u64>("before", "Returns only events before this index.")
        .query::<String>("since", since)
        .query::<String>("until", "The minimum age, such as `1h`.")
        .query::<String>("kind", &kinds)
        .choice(
            "severity",
            ["info", "warning", "error"],
            "The lowest severity.",
        )
        .query::<String>("agent", "The ID or the host name of an agent.")
        .query::<String>("framework", "The ID or the name of a framework.")
        .query::<String>("task", "The ID or the name of a task.")
        .query::<String>("job", "The ID or the name of a job.")
        .query::<String>("team", "Omits the events of other teams.")
        .query::<String>("search", "Text that an event must contain.")
        .parameter("query", "limit", limit, "The maximum number of events.")
        .query::<u64>(
            "epoch",
            "The epoch to which `after` belongs. In another, the status is 409.",
        )
        .query::<bool>("follow", "Streams one page per line.")
        .returns::<Page>()
        .returns_as::<String>("application/x-ndjson");
    let kinds = audit::Kind::value_variants()
        .iter()
        .map(ToString::to_string);
    api.route("GET /audit", "listAuditRecords")
        .query::<u64>("after", "Returns only records after this index.")
        .query::<String>("since", since)
        .query::<String>("who", "The principal that made the change.")
        .choice("what", kinds.collect::<Value>(), "The kind of change.")
        .returns::<Vec<audit::http::Shown>>();
}

fn describe_allocation(api: &mut Api) {
    api.route("GET /explain", "explainAllocation")
        .query::<String>(
            "task",
            "The ID of a task. One of the four parameters is required.",
        )
        .query::<String>("framework", "The ID or the name of a framework.")
        .query::<String>("agent", "The ID or the host name of an agent.")
        .query::<String>("role", "The name of a role.")
        .returns::<Answer>();
    api.route("POST /simulate", "simulateAllocation")
        .optional_body::<Experiment>()
        .returns::<Simulation>();
}

fn describe_restore(api: &mut Api) {
    api.route("GET /restore", "listHeldActions")
        .returns::<hold::Status>();
    api.route("POST /restore", "resolveHeldActions")
        .body::<hold::Resolution>()
        .returns::<hold::Status>();
}

fn describe_migration(api: &mut Api) {
    api.route("GET /migration", "getMigration")
        .returns::<Progress>();
    api.route("POST /migration-import", "importFromMesos")
        .idempotent()
        .raw_body(
            "application/octet-stream",
            "The message `caprock.registry.Import`.",
        )
        .status(StatusCode::OK);
    api.route("POST /migration-finish", "finishMigration")
        .idempotent()
        .status(StatusCode::OK);
}
