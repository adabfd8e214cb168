//! Describes the routes of jobs, their secrets and service discovery.

use std::num::NonZeroUsize;

use caprock_discovery::view::{Service, Services, TargetGroup};
use caprock_jobs::api::{
    Affected, CancelTasks, Cancelled, ChangedTasks, Detach, Retry, Rollback, Scale, Submitted,
};
use caprock_jobs::plan::Plan;
use caprock_jobs::view::{Detail, LogPiece, Queue, State, Stream, Summary};
use caprock_jobs::{Either, Index, JobId, Rules, Spec};
use caprock_master_api::headers::WAIT;
use http::StatusCode;
use serde_json::{Map, Value};

use super::operation::{Api, Operation, TEXT};
use crate::secrets::http::{DeletedSecret, Secret, StoredSecret};

/// One job, or a list of jobs that are accepted together or not at all.
type Submission = Either<Spec, Vec<Spec>>;
/// The forms of a response of service discovery for Prometheus and for Traefik.
type ForProxies = Either<Vec<TargetGroup>, Map<String, Value>>;

pub(super) fn describe(api: &mut Api) {
    describe_reads(api);
    submission(api.route("POST /jobs", "submitJobs"))
        .idempotent()
        .returns::<Submitted>();
    submission(api.route("POST /job-plan", "planJobs")).returns::<Vec<Plan>>();
    change(api, "DELETE /jobs/{job}", "cancelJob").returns::<Cancelled>();
    change(api, "POST /jobs/{job}/cancel", "cancelTasks")
        .body::<CancelTasks>()
        .returns::<ChangedTasks>();
    change(api, "POST /jobs/{job}/retry", "retryJob")
        .optional_body::<Retry>()
        .returns::<ChangedTasks>();
    action(api, "scale").body::<Scale>();
    action(api, "rollback").optional_body::<Rollback>();
    action(api, "detach").body::<Detach>();
    for name in ["restart", "promote", "run", "pause", "resume"] {
        action(api, name);
    }
    api.route("GET /job-queue", "getQueue").returns::<Queue>();
    api.route("PUT /job-queue", "setQueuePolicy")
        .idempotent()
        .body::<Rules>()
        .returns::<Queue>();
    api.route("GET /usage", "getUsage")
        .in_team()
        .query::<String>("from", "The first day, as YYYY-MM-DD in UTC.")
        .query::<String>("to", "The last day. By default, today.")
        .query::<String>("by", "Any of `day`, `team` and `user`, with commas.")
        .returns::<caprock_jobs::usage::Report>();
    describe_secrets(api);
    describe_services(api);
}

fn describe_reads(api: &mut Api) {
    waiting(api.route("GET /jobs", "listJobs"))
        .in_team()
        .query::<bool>("all", "Includes finished jobs.")
        .query::<Vec<State>>("state", "The job has one of these states.")
        .query::<String>("name", "The job has this name.")
        .query::<String>("user", "The job has this user.")
        .query::<Vec<String>>(
            "label",
            "The job has each of these labels: `KEY=VALUE` or `KEY`.",
        )
        .query::<NonZeroUsize>(
            "limit",
            "The size of a page. Only the last page is shorter.",
        )
        .query::<JobId>("after", "The ID of the last job of the previous page.")
        .returns::<Vec<Summary>>();
    waiting(of_job(api, "GET /jobs/{job}", "getJob")).returns::<Detail>();
    of_job(api, "GET /jobs/{job}/logs", "readJobLog")
        .query::<Index>(
            "index",
            "The index of a run, whose latest attempt is read. By default, the first.",
        )
        .query::<String>("task", "The task ID of an attempt, instead of `index`.")
        .query::<String>(
            "sidecar",
            "The name of a sidecar, whose output is read instead.",
        )
        .query::<Stream>("stream", "The default is `stdout`.")
        .query::<u64>("offset", "The `next_offset` of the previous piece.")
        .returns::<LogPiece>();
}

fn waiting(read: Operation<'_>) -> Operation<'_> {
    read.header("If-None-Match", "The `ETag` of an earlier response.")
        .query::<u64>(
            WAIT,
            "For how many seconds, up to 60, to wait for another `ETag`.",
        )
        .returns_header("ETag", "Identifies this response.")
        .status(StatusCode::NOT_MODIFIED)
}

fn submission(operation: Operation<'_>) -> Operation<'_> {
    operation
        .in_team()
        .header(
            "If-Match",
            "The revisions that the services and schedules must have, in quotes.",
        )
        .header(
            "If-None-Match",
            "With `*`, no service or schedule may be updated.",
        )
        .body::<Submission>()
}

fn of_job<'a>(api: &'a mut Api, route: &str, id: &str) -> Operation<'a> {
    let job = "The ID or the name of a job. `NAME@TEAM` names a job of another team.";
    api.route(route, id).path("job", job).in_team()
}

fn change<'a>(api: &'a mut Api, route: &str, id: &str) -> Operation<'a> {
    let revision = "The revision that the job must have, in quotes.";
    of_job(api, route, id)
        .idempotent()
        .header("If-Match", revision)
}

fn action<'a>(api: &'a mut Api, name: &str) -> Operation<'a> {
    let (route, id) = (format!("POST /jobs/{{job}}/{name}"), format!("{name}Job"));
    change(api, &route, &id).returns::<Affected>()
}

fn describe_secrets(api: &mut Api) {
    let name = "The name of the secret.";
    api.route("GET /secrets", "listSecrets")
        .in_team()
        .returns::<Vec<Secret<'_>>>();
    api.route("PUT /secrets/{name}", "setSecret")
        .path("name", name)
        .in_team()
        .idempotent()
        .raw_body("application/octet-stream", "The value, of up to 64 KB.")
        .returns::<StoredSecret<'_>>();
    api.route("DELETE /secrets/{name}", "deleteSecret")
        .path("name", name)
        .in_team()
        .query::<bool>("force", "Deletes the secret although a job uses it.")
        .idempotent()
        .returns::<DeletedSecret<'_>>();
}

fn describe_services(api: &mut Api) {
    discovery(
        api.route("GET /services", "listServices"),
        &["json", "prometheus", "traefik"],
    )
    .summary("List services")
    .returns::<Either<Services, ForProxies>>();
    let formats = ["json", "text", "prometheus", "traefik"];
    discovery(api.route("GET /services/{name}", "getService"), &formats)
        .summary("List the instances of a service")
        .path("name", "The name of the service.")
        .returns::<Either<Service, ForProxies>>()
        .returns_as::<String>(TEXT);
}

fn discovery<'a>(operation: Operation<'a>, formats: &[&str]) -> Operation<'a> {
    operation
        .in_team()
        .query::<bool>("all", "Includes instances that are not healthy.")
        .query::<String>(
            "port",
            "The name of the port to use instead of the first one.",
        )
        .choice(
            "format",
            formats,
            "The form of the response. The default is `json`.",
        )
}
