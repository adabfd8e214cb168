//! Sends every row of the API reference to real processes, as every kind of caller and in every
//! security mode, and compares the outcome with the row.

pub mod page;
pub mod samples;
pub mod world;

use anyhow::{Context, Result, ensure};
use caprock_tls::Role;

use page::{Reference, Row};
use samples::Sample;
use world::{Caller, EXECUTORS, FRAMEWORKS, Outcome, READONLY, READWRITE, Security, World};

/// Everything that answers anonymous callers outside an opening.
pub const PUBLIC: &[&str] = &[
    "/",
    "/console/assets",
    "/console/session",
    "/login",
    "/health",
    "/ready",
    "/version",
    "/openapi.json",
    "/.well-known/openid-configuration",
    "/.well-known/jwks.json",
    "/redirect",
    "/system/stats.json",
    "/api/v1/resource_provider",
    "/task-lookup",
    "/caprock.identity.Identities/Trust",
    "/caprock.identity.Identities/Join",
    "/caprock.identity.Identities/JoinQuorum",
    "/caprock.identity.Identities/Renew",
    "AuthenticateMessage",
    "AuthenticationStartMessage",
    "AuthenticationStepMessage",
];

fn is_grpc(row: &Row) -> bool {
    row.section.ends_with("gRPC methods")
}

#[test]
fn only_known_rows_are_public_and_every_change_has_an_acl() {
    let reference = Reference::read();
    assert!(reference.rows.len() > 150, "{reference:?}");
    for row in &reference.rows {
        let path = row.name.rsplit(' ').next().unwrap_or_default();
        let needs_certificate = is_grpc(row) && row.last != "not needed";
        // `--tls require` rejects these, as the tests in `migration` check.
        let is_refused = row.section == "Messages of Mesos agents";
        let is_public = row.realm == "public" && !needs_certificate && !is_refused;
        assert!(!is_public || PUBLIC.contains(&path), "{row:?}");
        let changes = ["readwrite", "scheduler", "jobs", "identity"].contains(&&*row.realm);
        let is_checked = row.acl.starts_with("requires") || row.acl.starts_with("per ");
        assert!(!changes || is_checked, "{row:?}");
    }
}

/// Returns the outcome that the reference promises.
fn expected(
    reference: &Reference,
    security: Security,
    (row, sample): (&Row, &Sample),
    (caller, to): (&Caller, Role),
) -> Outcome {
    if is_grpc(row) {
        let has_role = match caller.certificate {
            _ if row.last == "not needed" => true,
            Some(role) => row.last.contains(role.as_str()),
            None => !security.requires_tls || row.last.contains("operator"),
        };
        // Mesos agents have no certificates, so masters may not relay them where TLS is required.
        let is_refused = security.requires_tls && row.name.contains("MesosAgentSession");
        if to == Role::Gateway || !has_role || is_refused {
            return Outcome::Denied;
        }
        // A password replaces the certificate of an operator.
        let is_anonymous = caller.certificate.is_none() && !caller.has_principal;
        if security.requires_tls && is_anonymous && row.last != "not needed" {
            return Outcome::Unauthenticated;
        }
        // If the ACLs have no `register_agents` list, every agent is admitted.
        if caller.certificate == Some(Role::Master) || row.acl.ends_with("register_agents") {
            return Outcome::Allowed;
        }
    }
    // A driver learns the leader's decision from a later message.
    if row.section == "Master messages" {
        return Outcome::Allowed;
    }
    // A gateway may not vouch for the certificates of its clients.
    let is_unvouched = to == Role::Gateway && caller.has_principal && caller.certificate.is_some();
    if is_unvouched && reference.needs_principal(row, security.flags) {
        return Outcome::Denied;
    }
    // The path has no token of a task, and no caller is an executor.
    if row.name == "GET /task-lookup" {
        return Outcome::Denied;
    }
    if security.requires_tls && row.realm == "executor" {
        return Outcome::Unauthenticated;
    }
    let authenticates = caller.has_principal && row.realm != "executor";
    if reference.needs_principal(row, security.flags) && !authenticates {
        return Outcome::Unauthenticated;
    }
    let owns = sample.is_owned && caller.name == "owner";
    match !security.has_roles || reference.grants(row, caller.role, owns) {
        true => Outcome::Allowed,
        false => Outcome::Denied,
    }
}

/// Who sends a row to each process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Senders {
    All,
    /// The guest, who has no rights and so reveals a missing check, and the others in turn.
    Two,
}

async fn walk(security: Security, senders: Senders) -> Result<()> {
    let (reference, world) = (Reference::read(), World::start(security).await?);
    let mut wrong = Vec::new();
    for (turn, caller) in world.callers.iter().enumerate() {
        for (to, sections) in [
            (Role::Master, &["Master"][..]),
            (Role::Gateway, &["Master", "Gateway"]),
            (Role::Agent, &["Agent"]),
        ] {
            let link = world.link(caller, to)?;
            let is_served = |row: &&Row| sections.iter().any(|it| row.section.starts_with(it));
            for (number, row) in reference.rows.iter().filter(is_served).enumerate() {
                // Each process receives a row from another caller.
                let sender = (number + to as usize) % world.callers.len();
                if senders == Senders::Two && sender != turn && caller.name != "guest" {
                    continue;
                }
                let mut sample = samples::of(row, &world.work_dir());
                let expected = expected(&reference, security, (row, &sample), (caller, to));
                if expected == Outcome::Allowed && sample.is_destructive {
                    sample.body.clear();
                }
                let what = format!("{} to the {to}: {}", caller.name, row.name);
                let (outcome, status) = link.send(&sample).await.context(what.clone())?;
                let is_unknown = status == 404 && row.section.ends_with("messages");
                if outcome != expected || is_unknown {
                    wrong.push(format!("{what}: {outcome:?} ({status}), not {expected:?}"));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

async fn walk_with(flags: &'static [&'static str]) -> Result<()> {
    let security = Security {
        flags,
        ..Security::default()
    };
    walk(security, Senders::All).await
}

#[tokio::test]
async fn table_holds_without_authentication() -> Result<()> {
    walk_with(&[]).await
}

#[tokio::test]
async fn table_holds_with_passwords_for_reads() -> Result<()> {
    walk_with(&[READONLY]).await
}

#[tokio::test]
async fn table_holds_with_passwords_for_writes() -> Result<()> {
    walk_with(&[READWRITE]).await
}

#[tokio::test]
async fn table_holds_with_authentication_of_frameworks() -> Result<()> {
    walk_with(&[FRAMEWORKS, EXECUTORS]).await
}

const PASSWORDS_AND_ROLES: Security = Security {
    flags: &[READONLY, READWRITE, FRAMEWORKS, EXECUTORS],
    has_roles: true,
    requires_tls: false,
};

#[tokio::test]
async fn table_holds_with_passwords_and_roles() -> Result<()> {
    walk(PASSWORDS_AND_ROLES, Senders::All).await
}

#[tokio::test]
async fn every_row_holds_for_one_caller_with_passwords_and_roles() -> Result<()> {
    walk(PASSWORDS_AND_ROLES, Senders::Two).await
}

#[tokio::test]
async fn table_holds_with_tls_and_roles() -> Result<()> {
    let security = Security {
        flags: &[READONLY, READWRITE, FRAMEWORKS],
        has_roles: true,
        requires_tls: true,
    };
    walk(security, Senders::All).await
}

#[tokio::test]
async fn undeclared_requests_are_rejected() -> Result<()> {
    let world = World::start(Security::default()).await?;
    let caller = &world.callers[0];
    let http = |method, path| Sample {
        method,
        headers: Vec::new(),
        ..samples::grpc(path)
    };
    for to in [Role::Master, Role::Gateway, Role::Agent] {
        let link = world.link(caller, to)?;
        for (sample, status) in [
            (http(http::Method::POST, "/undeclared"), 404),
            (http(http::Method::PATCH, "/api/v1"), 405),
            (samples::message("UndeclaredMessage"), 404),
        ] {
            assert_eq!(link.send(&sample).await?.1, status, "{to}: {sample:?}");
        }
    }
    let master = world.link(caller, Role::Master)?;
    let undeclared = samples::grpc("/caprock.admin.Admin/Undeclared");
    assert_eq!(master.send(&undeclared).await?.0, Outcome::Undeclared);
    let mut forwarded = samples::grpc("/caprock.admin.Admin/QuorumStatus");
    forwarded.headers.push(("caprock-forwarded-by", "gateway"));
    assert_eq!(master.send(&forwarded).await?.0, Outcome::Denied);
    Ok(())
}
