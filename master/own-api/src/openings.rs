//! The JSON API behind `caprock cluster open`, `close` and `openings`.

mod closing;

use std::sync::Arc;
use std::time::Duration;

use caprock_auth::acl::Action;
use caprock_http::reply;
use caprock_master_access::Caller;
use caprock_master_api::responses::openings::{
    ChangedOpening, NewOpening, Opening, OpeningKind, OpeningList, RecentCaller, RecentCallers,
};
use caprock_master_state::audit::{self, Requester};
use caprock_model::opening::{Openings, Purpose, Source};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ChangeOpenings, IdentityRole};
use http::StatusCode;
use http::request::Parts;

use crate::api::{Answer, Body, Head, Json, NoQuery, Query, State};
use crate::console::{Console, peers};
pub(crate) use closing::close;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn list(
    State(console): State<Arc<Console>>,
    head: Head,
    _: Query<NoQuery>,
) -> Answer<Json<OpeningList>> {
    let callers = callers_of_all(&console, &head).await;
    let narrow = Arc::clone(console.published.registry().openings());
    let wide = console.tls.open_networks().into_iter().map(|it| Opening {
        source: Source::Network(it).to_string(),
        kind: OpeningKind::Wide,
        purposes: Vec::new(),
        principals: Vec::new(),
    });
    let mut openings = Vec::from_iter(wide);
    for ((source, principal), purposes) in narrow.grouped() {
        openings.push(Opening {
            source: source.to_string(),
            kind: OpeningKind::Narrow,
            purposes,
            principals: principal.into_iter().map(str::to_owned).collect(),
        });
    }
    openings.extend(narrow.earlier_gateways().iter().map(|id| Opening {
        source: Source::Gateway(id.clone()).to_string(),
        kind: OpeningKind::Inherited,
        purposes: vec![Purpose::Frameworks],
        principals: narrow.earlier_principals().iter().cloned().collect(),
    }));
    Ok(Json::of(&OpeningList { openings, callers }))
}

pub(crate) async fn own_callers(
    State(console): State<Arc<Console>>,
    _: Query<NoQuery>,
) -> Answer<Json<RecentCallers>> {
    let callers = console.authenticator.callers.list(&console.tls);
    Ok(Json::of(&RecentCallers { callers }))
}

/// Collects the callers of every master that answers, because followers serve reads themselves.
async fn callers_of_all(console: &Console, parts: &Parts) -> Vec<RecentCaller> {
    let members = console.store.status().members;
    let others = members.iter().filter(|it| it.id != console.member.id);
    let asked = others.map(|member| callers_of(console, parts, &member.address));
    let answers = futures::future::join_all(Vec::from_iter(asked)).await;
    let mut callers = console.authenticator.callers.list(&console.tls);
    callers.extend(answers.into_iter().flatten());
    let key = |it: &RecentCaller| (it.address.clone(), it.gateway.clone(), it.purpose);
    callers.sort_by_cached_key(|it| (key(it), it.age_ms));
    callers.dedup_by(|older, newer| key(older) == key(newer));
    callers
}

async fn callers_of(console: &Console, parts: &Parts, address: &str) -> Vec<RecentCaller> {
    let body = peers::get(console, parts, address, "/openings/callers", PEER_TIMEOUT).await;
    match body.and_then(|body| Ok(serde_json::from_slice::<RecentCallers>(&body)?)) {
        Ok(answer) => answer.callers,
        Err(error) => {
            tracing::warn!(address, %error, "cannot read the recent callers of a master");
            Vec::new()
        }
    }
}

pub(crate) async fn open(
    State(console): State<Arc<Console>>,
    caller: Caller,
    body: Body<NewOpening>,
) -> Answer<Json<ChangedOpening>> {
    let new = body.expecting(r#"{"source": "10.1.0.0/16", "purposes": ["mesos-agents"]}"#)?;
    let source = parse(&new.source)?;
    let before = Arc::clone(console.published.registry().openings());
    // Only this purpose may omit the principal. Repeating its opening must not remove one.
    let is_repeated = |it: &caprock_model::opening::Opening<'_>| {
        *it.source == source && it.purpose == Purpose::MesosAgents && new.purposes == [it.purpose]
    };
    let earlier = before.iter().find(is_repeated).and_then(|it| it.principal);
    let principal = new.principal.as_deref().or(earlier);
    let principal = principal.unwrap_or_default().to_owned();
    if caprock_tls::is_master_principal(&principal) {
        let text = "An opening cannot give the rights of a master: choose another principal";
        return Err(Box::new(reply::bad_request(text)));
    }
    let call = ChangeOpenings {
        source: source.to_string(),
        purposes: names(&new.purposes),
        principal,
        close: false,
    };
    let mut after = Openings::clone(&before);
    after.apply(&call).map_err(|it| reply::bad_request(it.0))?;
    let changed = ChangedOpening {
        warnings: warnings(&console, &source, &new.purposes, &call.principal),
        source: call.source.clone(),
        kind: OpeningKind::Narrow,
    };
    commit(&console, &caller, call, changed).await
}

/// Names what keeps a new opening from working, or makes it as dangerous as the wide one.
fn warnings(console: &Console, source: &Source, purposes: &[Purpose], name: &str) -> Vec<String> {
    let (rules, registry) = (console.acls.common(), console.published.registry());
    let mut warnings = Vec::new();
    if purposes.iter().any(|it| *it != Purpose::MesosAgents) {
        if rules.allows(Action::RunTasks, Some(name), Some("root")) {
            warnings.push(format!(
                "'{name}' may run tasks as root: prefer a principal that a team limits"
            ));
        } else if !rules.knows(name) {
            warnings.push(format!(
                "no team and no ACL names '{name}': give it rights with `caprock team add TEAM \
                 {name}`"
            ));
        }
    }
    if let Source::Gateway(id) = source {
        let mut certificates = registry.pki().certificates_of(IdentityRole::Gateway, id);
        if certificates.next().is_none() {
            warnings.push(format!(
                "the cluster has issued no certificate to {source}: start the gateway with a \
                 token from `caprock token create --role gateway --name {id}`"
            ));
        }
    }
    warnings
}

fn parse(source: &str) -> Answer<Source> {
    let parsed = source.parse::<Source>();
    parsed.map_err(|error| Box::new(reply::bad_request(error.0)))
}

fn names(purposes: &[Purpose]) -> Vec<String> {
    purposes.iter().map(|it| it.name().to_owned()).collect()
}

fn conflict(text: String) -> Box<caprock_http::Reply> {
    Box::new(reply::text(StatusCode::CONFLICT, text))
}

async fn commit(
    console: &Console,
    caller: &Caller,
    call: ChangeOpenings,
    changed: ChangedOpening,
) -> Answer<Json<ChangedOpening>> {
    let answer = Json::of(&changed);
    let mut entry = caprock_registry::entry(clock::now(), Command::ChangeOpenings(call));
    (caller.principal().unwrap_or_default()).clone_into(&mut entry.principal);
    let requester = Requester::current();
    requester.stamp(&mut entry);
    if let Some(claim) = requester.claim() {
        claim.bind(&mut entry, answer.text());
    }
    let proposed = console.store.propose(audit::encode(&console.store, entry));
    let applied = proposed.await.map_err(|error| {
        let text = format!("Cannot change the openings: {error}");
        Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text))
    })?;
    match applied.outcome.rejection() {
        Some(text) => Err(conflict(text)),
        None => Ok(answer),
    }
}
