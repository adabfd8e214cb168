//! The routes of teams, logins and the tokens of tasks.

use caprock_auth::acl::Action::*;
use caprock_auth::policy::Acl::{Filter, Open, PerObject, Require};
use caprock_auth::policy::Realm::{Jobs, Public, Query};
use caprock_auth::policy::{DELETE, GET, POST, PUT};

use super::Route;
use crate::api::{leader, local};
use crate::console::login;
use crate::secrets::token_keys;
use crate::{revoked_users, teams};

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        leader(GET, "/teams", Query, Filter(&[ManageTeams, ViewTasks]),
            "List teams. Members see their own")
            .named("listTeams").accepts_unknown_people().to(teams::list),
        leader(POST, "/teams", Jobs, Require(ManageTeams), "Create a team")
            .named("createTeam").idempotent().to(teams::create),
        leader(PUT, "/teams/{team}", Jobs, Require(ManageTeams),
            "Set the roles and users of a team")
            .named("updateTeam").idempotent().to(teams::update),
        leader(DELETE, "/teams/{team}", Jobs, Require(ManageTeams), "Delete a team")
            .named("deleteTeam").idempotent().to(teams::delete),
        leader(PUT, "/teams/{team}/members/{principal}", Jobs, PerObject(&[ManageTeams]),
            "Add a member, or set its permissions. The team's administrators may too")
            .named("setTeamMember").idempotent().to(teams::set_member),
        leader(DELETE, "/teams/{team}/members/{principal}", Jobs, PerObject(&[ManageTeams]),
            "Remove a member. The team's administrators, and that member, may too")
            .named("removeTeamMember").idempotent().to(teams::remove_member),

        leader(GET, "/revoked-users", Query, Require(ManageTeams),
            "List the people and pipelines whose tokens are refused")
            .named("listRevokedUsers").to(revoked_users::list),
        leader(PUT, "/revoked-users/{principal}", Jobs, Require(ManageTeams),
            "Refuse all tokens of a person or a pipeline, and close its streams")
            .named("revokeUser").idempotent().to(revoked_users::revoke),
        leader(DELETE, "/revoked-users/{principal}", Jobs, Require(ManageTeams),
            "Accept the tokens of a person or a pipeline again")
            .named("restoreUser").idempotent().to(revoked_users::restore),

        local(GET, "/login", Public, Open,
            "The caller's principal and groups, and whether there is a login provider")
            .named("getLogin").identifies_caller().without_slot().accepts_unknown_people()
            .to(login::show),
        local(POST, "/login", Public, Open, "Perform one step of a login through the provider")
            .named("logIn").without_slot().to(login::log_in),
        local(PUT, "/login", Public, Open,
            "Extend the caller's open streams on all masters with the token of this request")
            .named("extendLogin").identifies_caller().without_slot().to(login::extend),

        local(GET, "/.well-known/openid-configuration", Public, Open,
            "OpenID discovery document for the tokens of tasks")
            .named("getOpenIdConfiguration").to(token_keys::discovery_document),
        local(GET, "/.well-known/jwks.json", Public, Open,
            "Public keys that verify the tokens of tasks")
            .named("getKeySet").to(token_keys::key_set),
    ]
}
