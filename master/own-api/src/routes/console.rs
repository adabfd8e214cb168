//! The routes of the web console. They have no names, because they may change in any release.

use caprock_auth::acl::Action::{self, *};
use caprock_auth::policy::Acl::{Filter, Open, Require};
use caprock_auth::policy::Realm::{Public, Query, ReadOnly};
use caprock_auth::policy::{GET, POST};
use caprock_master_access::admission::Kind;

use super::Route;
use crate::api::{Declaration, leader, local};
use crate::console::{logout, pages, password_login};

/// Declares a page. It takes a slot only while it is built, and must not hold another one while it
/// waits for that slot or for another master.
fn page(path: &'static str, filters: &'static [Action], summary: &'static str) -> Declaration {
    leader(GET, path, Query, Filter(filters), summary).without_slot()
}

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        local(GET, "/console/session", Public, Open,
            "The caller's principal, and whether the console needs a login")
            .accepts_unknown_people().to(password_login::show),
        local(POST, "/console/session", Public, Open,
            "Exchange a password for a session of the console")
            .slot(Kind::CostlyCall).to(password_login::log_in),
        leader(POST, "/console/logout", Query, Open, "End the caller's login on all masters")
            .accepts_unknown_logins().to(logout::log_out),
        local(GET, "/console/members", Query, Open, "Console: the quorum as this member sees it")
            .without_slot().to(pages::members),
        local(GET, "/console/figures", Query, Filter(&[ViewFrameworks]),
            "Console: this member's frameworks, and its delays to the others")
            .without_slot().to(pages::figures),
        page("/console/overview", &[ViewFrameworks, ViewTasks],
            "Console: counts and capacity").to(pages::overview),
        page("/console/agents", &[ViewFrameworks, ViewTasks, ViewRoles],
            "Console: a page of agents").to(pages::agents),
        page("/console/frameworks", &[ViewFrameworks],
            "Console: a page of frameworks").to(pages::frameworks),
        page("/console/tasks", &[ViewFrameworks, ViewTasks],
            "Console: a page of tasks").or_last_known().to(pages::tasks),
        page("/console/jobs", &[ViewTasks], "Console: a page of jobs")
            .or_last_known().to(pages::jobs),
        page("/console/roles", &[ViewRoles, GetQuotas],
            "Console: a page of roles").to(pages::roles),
        page("/console/secrets", &[UseSecrets, ManageSecrets, ViewTasks],
            "Console: a page of secrets and the jobs that use them, without values")
            .to(pages::secrets),
        page("/console/volumes", &[ViewRoles, ViewFrameworks, ViewTasks],
            "Console: a page of persistent volumes").to(pages::volumes),
        page("/console/effects", &[ViewRoles, ViewFrameworks, ViewTasks],
            "Console: what a drain, the removal of an agent or a teardown would do")
            .to(pages::effects),
        local(GET, "/console/log", ReadOnly, Require(AccessMesosLogs),
            "Console: the end of a master's log").without_slot().to(pages::log),
        local(POST, "/console/job-file", Query, Open, "Console: convert a job file to JSON")
            .without_slot().to(pages::job_file),
    ]
}
