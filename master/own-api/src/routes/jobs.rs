//! The routes of jobs, their secrets and service discovery.

use caprock_auth::acl::Action::*;
use caprock_auth::policy::Acl::{Filter, Open, PerObject, Require};
use caprock_auth::policy::Realm::{Jobs, Query};
use caprock_auth::policy::{Acl, DELETE, GET, POST, PUT};
use caprock_master_access::admission::Kind;
use http::Method;

use super::Route;
use crate::api::{Confirmation, Declaration, Retry, leader, local};
use crate::jobs::http::Request;
use crate::jobs::usage;
use crate::secrets::Request as Secrets;
use crate::services;

const SUBMIT: Acl = PerObject(&[
    RunTasks,
    UsePriorities,
    UseSecrets,
    RegisterFrameworks,
    ReserveResources,
    CreateVolumes,
]);
const RUN: Acl = PerObject(&[RunTasks]);
const MANAGE_SECRET: Acl = PerObject(&[ManageSecrets]);
const DISCOVER: Acl = Filter(&[ViewFrameworks, ViewTasks]);

/// Declares a change of a job or a secret.
fn change(
    methods: &'static [Method],
    path: &'static str,
    acl: Acl,
    summary: &'static str,
) -> Declaration {
    leader(methods, path, Jobs, acl, summary)
        .confirmed_by(Confirmation::Lease)
        .slot(Kind::JobChange)
        .idempotent()
}

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        leader(GET, "/jobs", Query, Filter(&[ViewTasks]), "List jobs")
            .named("listJobs").slot(Kind::JobRead).waits().accepts_unknown_people()
            .to(Request::list),
        change(POST, "/jobs", SUBMIT,
            "Submit jobs. Replacing a job also needs `run_tasks` for that job's user")
            .named("submitJobs").retry(Retry::SameJobs).to(Request::submit),
        leader(POST, "/job-plan", Jobs, SUBMIT, "Predict what a submission would do")
            .named("planJobs").slot(Kind::Read).to(Request::dry_run),
        leader(GET, "/jobs/{job}", Query, PerObject(&[ViewTasks]), "Show a job")
            .named("getJob").slot(Kind::JobRead).waits().to(Request::show),
        leader(GET, "/jobs/{job}/logs", Query, PerObject(&[ViewTasks, AccessSandboxes]),
            "Read the output of one of a job's tasks")
            .named("readJobLog").without_slot().or_last_known().to(Request::read_log),
        leader(GET, "/jobs/{job}/files", Query, PerObject(&[ViewTasks, AccessSandboxes]),
            "Download files of a job's tasks as a tar")
            .named("readJobFiles").without_slot().or_last_known().to(Request::read_files),
        change(DELETE, "/jobs/{job}", RUN, "Cancel a job")
            .named("cancelJob").slot(Kind::Urgent).to(Request::cancel),
        change(POST, "/jobs/{job}/cancel", RUN, "Cancel some tasks of a batch job")
            .named("cancelTasks").to(Request::cancel_tasks),
        change(POST, "/jobs/{job}/retry", SUBMIT, "Run the failed tasks of a batch job again")
            .named("retryJob").to(Request::retry),
        change(POST, "/jobs/{job}/clean", RUN,
            "Delete the stored files of a finished job, or of a service's old versions")
            .named("cleanJob").to(Request::clean),
        change(POST, "/jobs/{job}/hold", RUN, "Keep a batch job from starting tasks")
            .named("holdJob").to(Request::hold),
        change(POST, "/jobs/{job}/release", RUN, "Let a batch job that is on hold start tasks")
            .named("releaseJob").to(Request::release),
        change(POST, "/jobs/{job}/update", RUN, "Change the priority or time limit of a batch job")
            .named("updateJob").to(Request::update),
        change(POST, "/jobs/{job}/scale", RUN, "Set the number of instances of a service")
            .named("scaleJob").to(Request::scale),
        change(POST, "/jobs/{job}/restart", RUN, "Replace all instances of a service")
            .named("restartJob").to(Request::restart),
        change(POST, "/jobs/{job}/rollback", RUN, "Return a service to an earlier version")
            .named("rollbackJob").to(Request::rollback),
        change(POST, "/jobs/{job}/promote", RUN, "Continue an update after its canaries")
            .named("promoteJob").to(Request::promote),
        change(POST, "/jobs/{job}/move", Require(ManageTeams),
            "Move a service or a schedule to another team")
            .named("moveJob").to(Request::move_to),
        change(POST, "/jobs/{job}/detach", RUN,
            "Let an instance start on another agent with empty volumes")
            .named("detachJob").to(Request::detach),
        change(POST, "/jobs/{job}/run", RUN, "Start a run of a schedule")
            .named("runJob").to(Request::run),
        change(POST, "/jobs/{job}/pause", RUN, "Pause a schedule")
            .named("pauseJob").to(Request::pause),
        change(POST, "/jobs/{job}/resume", RUN, "Resume a schedule")
            .named("resumeJob").to(Request::resume),

        leader(GET, "/job-queue", Query, Open, "Policy and length of the job queue")
            .named("getQueue").slot(Kind::JobRead).to(Request::queue),
        leader(PUT, "/job-queue", Jobs, Require(UpdateJobQueue), "Set the policy of the job queue")
            .named("setQueuePolicy").idempotent().to(Request::set_policy),
        leader(GET, "/job-storage", Query, Filter(&[ViewTasks]),
            "Workspaces and results in the store, by owner and job")
            .named("getStorage").slot(Kind::Read).to(Request::storage),
        leader(GET, "/usage", Query, Filter(&[ViewTasks]),
            "Resource hours of jobs by day, team and user")
            .named("getUsage").slot(Kind::Read).to(usage::report),

        leader(GET, "/secrets", Query, Filter(&[UseSecrets, ManageSecrets]),
            "List secrets, without their values")
            .named("listSecrets").slot(Kind::JobChange).to(Secrets::list),
        change(PUT, "/secrets/{name}", MANAGE_SECRET, "Set a secret")
            .named("setSecret").retry(Retry::SameSecret).to(Secrets::set),
        change(DELETE, "/secrets/{name}", MANAGE_SECRET, "Delete a secret")
            .named("deleteSecret").to(Secrets::delete),

        local(GET, "/services", Query, DISCOVER, "List services")
            .named("listServices").accepts_task_tokens().to(services::list),
        local(GET, "/services/{name}", Query, DISCOVER, "List the instances of a service")
            .named("getService").accepts_task_tokens().to(services::show),
    ]
}
