//! `GET /restore` lists the quarantine of a restore or a recovery, and `POST /restore` resolves it.
//!
//! An action of the leader is carried out with the ordinary operator call, after which it
//! leaves the list. Each item is thus resolved atomically, and a request can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_auth::policy::Denied;
use caprock_http::reply;
use caprock_job_runner::quarantine;
use caprock_jobs::view::quarantine::{Item, Kind, Resolution, Status};
use caprock_leader::Reply as Verdict;
use caprock_master_access::Caller;
use caprock_master_driver::Answer;
use caprock_master_driver::jobs::Trace;
use caprock_master_keys::settings;
use caprock_master_state::audit::{self, Requester};
use caprock_process::clock;
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::held_action::Action;
use caprock_proto::caprock::registry::{AuditRecord, DiscardHeld};
use caprock_proto::mesos::v1::master::call;
use caprock_registry::quarantine::FRAMEWORK_ITEM;
use http::StatusCode;

use super::JobContext;
use crate::api::{self, Body, Json, State};

const EXAMPLE: &str = r#"{"items": ["job/12", "tasks/15"], "discard": false}"#;
const OLD_SECRETS: &str =
    "first set again any secret that changed after the snapshot: its old value is back";
/// The number of items in one record of the audit trail, whose text has a limit.
const ITEMS_PER_RECORD: usize = 16;

/// Why some items are still quarantined.
enum Failure {
    /// The request can be repeated as it is.
    Unavailable(String),
    Refused(String),
}

pub(crate) async fn list(State(master): State<Arc<JobContext>>) -> api::Answer<Json<Status>> {
    Ok(status(&master, Vec::new()))
}

pub(crate) async fn carry_out(
    State(master): State<Arc<JobContext>>,
    caller: Caller,
    body: Body<Resolution>,
) -> api::Answer<Json<Status>> {
    let resolution = body.expecting(EXAMPLE)?;
    let is_job = |item: &String| item.starts_with("job/");
    if resolution.done && (resolution.discard || !resolution.items.iter().all(is_job)) {
        let text =
            "Only items such as job/12 can be declared done, and not together with 'discard'";
        return Err(reply::text(StatusCode::BAD_REQUEST, text).into());
    }
    let resolving = resolve(&master, &caller, resolution);
    // A receipt for one of the entries would hide that a later one has failed.
    let requester = Requester::current().with_claim(None);
    let resolved = requester.scope(resolving).await.map_err(|it| match it {
        Failure::Refused(text) => reply::text(StatusCode::CONFLICT, text),
        Failure::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
    })?;
    Ok(status(&master, resolved))
}

fn status(master: &JobContext, resolved: Vec<Item>) -> Json<Status> {
    let quarantined = quarantine::list(&master.published.registry_to_keep());
    Json::of(&Status {
        warning: (!quarantined.is_empty()).then(|| OLD_SECRETS.to_owned()),
        quarantined,
        resolved,
    })
}

async fn resolve(
    master: &JobContext,
    caller: &Caller,
    Resolution {
        items,
        discard,
        done,
    }: Resolution,
) -> Result<Vec<Item>, Failure> {
    let chosen = BTreeSet::from_iter(items);
    let mut items = quarantine::list(&master.published.registry_to_keep());
    items.retain(|it| chosen.contains(&it.item));
    let (mut of_jobs, mut dropped, mut refusals) = (Vec::new(), Vec::new(), Vec::new());
    // Drains and kills come first, so that no released job starts only to be killed.
    for item in &items {
        match item.kind {
            Kind::Job | Kind::Schedule | Kind::Tasks => of_jobs.push(item.clone()),
            Kind::Agent => dropped.push(item.item.clone()),
            Kind::Setting => {
                if discard {
                    unset(master, caller, &item.name).await?;
                }
                dropped.push(item.item.clone());
            }
            Kind::Framework | Kind::Kill | Kind::Machine | Kind::Volume if discard => {
                dropped.push(item.item.clone());
            }
            Kind::Framework | Kind::Kill | Kind::Machine | Kind::Volume | Kind::Drain => {
                match call_leader(master, caller, item, discard).await {
                    Err(Failure::Refused(text)) => refusals.push(format!("{}: {text}", item.item)),
                    other => other?,
                }
            }
        }
    }
    if !dropped.is_empty() {
        drop_actions(master, caller.principal(), dropped).await?;
    }
    if !of_jobs.is_empty() {
        resolve_jobs(master, caller, of_jobs, (discard, done)).await?;
    }
    match refusals.is_empty() {
        true => Ok(items),
        false => Err(Failure::Refused(format!(
            "These items are still held; try again later, or discard them. {}",
            refusals.join("; ")
        ))),
    }
}

async fn unset(master: &JobContext, caller: &Caller, name: &str) -> Result<(), Failure> {
    let values = [(name, None)];
    let changed = settings::change(&master.secrets, caller.principal(), &values).await;
    changed.map_err(|error| Failure::Unavailable(format!("Cannot unset {name}: {error}")))
}

fn audit_record(principal: Option<&str>, items: &[Item], verb: &str) -> AuditRecord {
    let names = Vec::from_iter(items.iter().map(|it| it.item.as_str())).join(", ");
    Requester::current().record(principal, audit::Kind::Restore, &format!("{verb} {names}"))
}

/// Makes the operator call that carries out an item, or that reactivates an agent instead.
async fn call_leader(
    master: &JobContext,
    caller: &Caller,
    item: &Item,
    discard: bool,
) -> Result<(), Failure> {
    let action = {
        let registry = master.published.registry_to_keep();
        let quarantined = registry
            .quarantined_actions()
            .find(|it| it.item == item.item);
        quarantined.and_then(|it| it.action.clone())
    };
    let denied = |denied: Denied| Failure::Refused(denied.to_string());
    let change = match (action, item.item.strip_prefix(FRAMEWORK_ITEM)) {
        (Some(Action::Kill(kill)), _) => {
            let record = audit_record(caller.principal(), std::slice::from_ref(item), "released");
            let kill = caller.approve_quarantined(kill).map_err(denied)?;
            return outcome(master.driver.kill_task(kill, record).await);
        }
        (Some(Action::Drain(drain)), _) if discard => {
            let agent_id = drain.agent_id.as_str().into();
            OperatorChange::ReactivateAgent(call::ReactivateAgent { agent_id })
        }
        (Some(Action::Drain(drain)), _) => {
            let config = drain.config.unwrap_or_default();
            let duration = |it: caprock_proto::mesos::v1::DurationInfo| {
                caprock_proto::google::protobuf::Duration {
                    seconds: it.nanoseconds / 1_000_000_000,
                    nanos: (it.nanoseconds % 1_000_000_000) as i32,
                }
            };
            OperatorChange::DrainAgent(call::DrainAgent {
                agent_id: drain.agent_id.as_str().into(),
                max_grace_period: config.max_grace_period.map(duration),
                mark_gone: config.mark_gone,
                force_after: None,
            })
        }
        (Some(Action::TakeDown(machine)), _) => {
            let machines = vec![machine];
            OperatorChange::StartMaintenance(call::StartMaintenance { machines })
        }
        (Some(Action::Destroy(destroy)), _) => {
            OperatorChange::DestroyVolumes(call::DestroyVolumes {
                agent_id: destroy.agent_id.as_str().into(),
                volumes: Vec::from_iter(destroy.volume),
            })
        }
        (None, Some(framework)) => OperatorChange::Teardown(call::Teardown {
            framework_id: framework.into(),
        }),
        // An earlier item has made this one unnecessary.
        (None, None) | (Some(Action::BackupCommand(_)), _) => return Ok(()),
    };
    let change = caller
        .approve_quarantined(Box::new(change))
        .map_err(denied)?;
    outcome(master.driver.operator(change, None).await)
}

fn outcome(answer: Answer) -> Result<(), Failure> {
    match answer {
        Answer::Reply(Verdict::Ok | Verdict::Accepted) => Ok(()),
        Answer::Reply(Verdict::Unavailable(text)) => Err(Failure::Unavailable(text)),
        Answer::Reply(
            Verdict::BadRequest(text)
            | Verdict::Forbidden(text)
            | Verdict::NotFound(text)
            | Verdict::Conflict(text)
            | Verdict::NoSpace(text),
        ) => Err(Failure::Refused(text)),
        Answer::Reply(_) | Answer::Stream(_) => {
            Err(Failure::Refused("the leader cannot do that".to_owned()))
        }
    }
}

async fn drop_actions(
    master: &JobContext,
    principal: Option<&str>,
    items: Vec<String>,
) -> Result<(), Failure> {
    // A master that can read the quarantine has the revision of this command.
    let command = Command::DiscardHeld(DiscardHeld { items });
    let mut entry = caprock_registry::entry(clock::now(), command);
    entry.principal = principal.unwrap_or_default().to_owned();
    Requester::current().stamp(&mut entry);
    let proposed = master.store.propose(audit::encode(&master.store, entry));
    let failed = |error| Failure::Unavailable(format!("Cannot record the decision: {error}"));
    proposed.await.map(drop).map_err(failed)
}

async fn resolve_jobs(
    master: &JobContext,
    caller: &Caller,
    items: Vec<Item>,
    (discard, done): (bool, bool),
) -> Result<(), Failure> {
    let verb = match (discard, done) {
        (true, _) => "discarded",
        (_, true) => "declared done",
        _ => "released",
    };
    let groups = items.chunks(ITEMS_PER_RECORD);
    let audit = groups
        .map(|it| audit_record(caller.principal(), it, verb))
        .collect();
    let resolved = master.jobs.ask_as(
        caller,
        move |jobs, now| match done {
            true => jobs.declare_done(now, &items),
            false => jobs.resolve_quarantined(now, &items, discard),
        },
        |result| {
            let receipt = None;
            result.is_ok().then_some(Trace { audit, receipt })
        },
    );
    let not_ready = || Failure::Unavailable("The job runner is not ready: try again".to_owned());
    let resolved = resolved.await.ok_or_else(not_ready)?;
    resolved.map_err(|refusal| Failure::Refused(refusal.to_string()))
}
