//! Closes an opening, unless that would cut off agents, frameworks or tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caprock_http::reply;
use caprock_master_access::Caller;
use caprock_master_api::responses::openings::{ChangedOpening, CloseOpening, OpeningKind};
use caprock_master_keys::secrets::SecretStore;
use caprock_master_keys::settings;
use caprock_model::opening::{IpNet, Openings, Origin, Purpose, Source};
use caprock_process::clock;
use caprock_proto::caprock::registry::{ChangeOpenings, IdentityRole};
use caprock_registry::Registry;
use caprock_registry::closing::{self, Dependents, Ways};
use http::request::Parts;

use super::{callers_of_all, commit, conflict, names, parse};
use crate::api::{Answer, Body, Head, Json, State};
use crate::console::Console;

/// A request this recent shows that a program still uses an opening.
const IN_USE_MS: u64 = 60_000;
const CERTIFICATES_TIMEOUT: Duration = Duration::from_secs(4);
const NAMED_MAX: usize = 20;

pub(crate) async fn close(
    State(console): State<Arc<Console>>,
    State(secrets): State<Arc<SecretStore>>,
    caller: Caller,
    head: Head,
    body: Body<CloseOpening>,
) -> Answer<Json<ChangedOpening>> {
    let request = body.expecting(r#"{"source": "10.1.0.0/16"}"#)?;
    let source = request.source.as_deref().map(parse).transpose()?;
    let (wide, config) = (console.tls.open_networks(), console.published.config());
    let narrow = Arc::clone(console.published.registry().openings());
    let before = Ways {
        wide: &wide,
        narrow: &narrow,
        mesos_agents: &config.plaintext_mesos_agents,
    };
    let is_named = |network: &IpNet| {
        let network = Source::Network(network.trunc());
        request.purposes.is_empty() && source.as_ref().is_none_or(|it| *it == network)
    };
    let (closed, kept): (Vec<IpNet>, Vec<IpNet>) = wide.iter().copied().partition(is_named);
    if closed.is_empty() {
        let text = "The cluster has no wide opening: name a source of 'caprock cluster openings'";
        let source = source.ok_or_else(|| conflict(text.to_owned()))?;
        let call = ChangeOpenings {
            source: source.to_string(),
            purposes: names(&request.purposes),
            principal: String::new(),
            close: true,
        };
        let mut rest = Openings::clone(&narrow);
        rest.apply(&call).map_err(|error| conflict(error.0))?;
        let after = Ways {
            narrow: &rest,
            ..before
        };
        let losses = losses(&console, &head, before, after).await;
        let changed = ChangedOpening {
            source: call.source.clone(),
            kind: OpeningKind::Narrow,
            warnings: accept(losses, request.force)?,
        };
        return commit(&console, &caller, call, changed).await;
    }
    let after = Ways {
        wide: &kept,
        ..before
    };
    let mut losses = losses(&console, &head, before, after).await;
    losses.extend(await_certificates(&console, &kept).await);
    let warnings = accept(losses, request.force)?;
    let text = list(&kept);
    let values = [("open", Some(text.as_str()).filter(|it| !it.is_empty()))];
    let changed = settings::change(&secrets, caller.principal(), &values).await;
    changed.map_err(|error| reply::text(error.status(), error.to_string()))?;
    Ok(Json::of(&ChangedOpening {
        source: list(&closed),
        kind: OpeningKind::Wide,
        warnings,
    }))
}

fn list(networks: &[IpNet]) -> String {
    Vec::from_iter(networks.iter().map(IpNet::to_string)).join(",")
}

/// Refuses the losses unless the change is forced. They are then its warnings.
fn accept(mut losses: Vec<String>, is_forced: bool) -> Answer<Vec<String>> {
    if losses.len() > NAMED_MAX {
        let more = losses.split_off(NAMED_MAX).len();
        losses.push(format!("and {more} more"));
    }
    if is_forced || losses.is_empty() {
        return Ok(losses);
    }
    Err(conflict(format!(
        "The opening is in use: {}. To close it nevertheless, pass --force",
        losses.join("; ")
    )))
}

/// Describes the Mesos agents, frameworks and tasks that the change would cut off.
async fn losses(
    console: &Console,
    parts: &Parts,
    before: Ways<'_>,
    after: Ways<'_>,
) -> Vec<String> {
    let callers = callers_of_all(console, parts).await.into_iter();
    // Schedulers and Mesos agents are judged by the registry.
    let callers = callers.filter(|it| {
        let is_tracked = matches!(it.purpose, Some(Purpose::Frameworks | Purpose::MesosAgents));
        it.admitted_by.is_some() && it.age_ms < IN_USE_MS && !is_tracked
    });
    let requests = callers.map(|it| {
        let (address, gateway) = (it.address.parse().ok(), it.gateway);
        (Origin { address, gateway }, it.purpose)
    });
    let schedulers = console.authenticator.callers.schedulers();
    let dependents = Dependents {
        schedulers: (schedulers.iter())
            .map(|(id, it)| (id.clone(), it.origin.clone()))
            .collect(),
        requests: requests.collect(),
    };
    let registry = console.published.registry_to_keep();
    let mut losses = closing::cut_off(&registry, &dependents, before, after);
    // A framework that still gets in may do so with fewer rights.
    for (id, scheduler) in &schedulers {
        let Some(framework) = registry.framework(id).filter(|it| !it.tasks.is_empty()) else {
            continue;
        };
        let (info, origin) = (&framework.info, scheduler.origin.as_ref());
        let opened_as = |ways: Ways<'_>| {
            let opening = ways.narrow.find(origin?, Purpose::Frameworks)?;
            opening.principal.map(str::to_owned)
        };
        let is_affected = before.wide != after.wide || opened_as(before) != opened_as(after);
        let Some(principal) = scheduler.principal.clone().or_else(|| opened_as(after)) else {
            continue;
        };
        let (authenticator, claimed) = (&console.authenticator, info.principal.as_deref());
        let may_continue = console
            .acls
            .may_keep_framework(false, Some(&principal), info)
            && claimed.is_none_or(|it| authenticator.may_claim(&principal, it));
        if is_affected && !may_continue {
            losses.push(format!(
                "the framework {} ({id}) has tasks, but '{principal}' may not use its roles or \
                 its principal",
                info.name
            ));
        }
    }
    losses
}

/// Asks the agents to get certificates, and describes the processes that still have none.
async fn await_certificates(console: &Console, kept: &[IpNet]) -> Vec<String> {
    let missing = || without_certificate(console, &console.published.registry(), kept);
    let mut changes = console.published.pki();
    console.published.certificates_wanted.send_replace(true);
    let issued = async { while !missing().is_empty() && changes.changed().await.is_ok() {} };
    if tokio::time::timeout(CERTIFICATES_TIMEOUT, issued)
        .await
        .is_err()
    {
        tracing::info!("some processes have no certificate yet");
    }
    missing()
}

fn without_certificate(console: &Console, registry: &Registry, kept: &[IpNet]) -> Vec<String> {
    let now_ms = clock::wall().0;
    let has_certificate = |role: IdentityRole, id: &str| {
        let mut own = registry.pki().certificates_of(role, id);
        own.any(|it| it.revoked_ms.is_none() && it.ends_ms > now_ms)
    };
    let from_files = console.published.file_certificates.list().into_iter();
    let from_files: BTreeSet<String> = from_files.map(|(holder, _)| holder).collect();
    let mut missing = Vec::new();
    for agent in registry.agents() {
        let holder = format!("agent {}", agent.info.hostname);
        let stays_open = closing::address_of(agent)
            .is_some_and(|address| kept.iter().any(|it| it.contains(&address)));
        let is_exempt = agent.is_mesos() || !agent.is_reachable() || stays_open;
        let is_certified =
            has_certificate(IdentityRole::Agent, agent.id.as_ref()) || from_files.contains(&holder);
        if !is_exempt && !is_certified {
            missing.push(format!(
                "the {holder} has no certificate yet: try again, upgrade it, or give it a join \
                 token"
            ));
        }
    }
    // The masters of an external PKI have no records.
    if kept.is_empty() && console.config.tls.tls_cert.is_none() {
        for member in console.store.status().members {
            if !has_certificate(IdentityRole::Master, &member.id.to_string()) {
                missing.push(format!(
                    "the master {} has no certificate: restart it with a join token, and without \
                     --tls off",
                    member.id
                ));
            }
        }
    }
    missing
}
