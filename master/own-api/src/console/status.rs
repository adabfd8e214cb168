//! `/status`: the verdict on the cluster's health, from the facts that the caller may see.

use std::collections::BTreeSet;

use caprock_auth::acl::Action;
use caprock_health::{Capacity, Facts, OFFER_HELD_MS, RECENT_MS, Verdict};
use caprock_http::reply;
use caprock_job_runner::access::Census;
use caprock_master_access::reads::Snapshot;
use caprock_master_api::NO_LEADER;
use caprock_master_monitoring::health_facts;
use caprock_model::FrameworkId;
use caprock_model::opening::Purpose;
use caprock_process::clock;
use http::StatusCode;

use super::{Built, Reader, frameworks, jobs, tasks};

/// The caller sees the largest owners that it may see among this many.
const OWNERS_CONSIDERED: usize = 20;

pub(super) async fn show(reader: Reader) -> Built<Verdict> {
    let mut facts = reader.console.health_sources.facts();
    if !facts.quorum.own.serving {
        // The lease has lapsed since the request was accepted, as it can just after an election.
        if reader.parameter("leader").is_some() {
            return Err(Box::new(reply::text(
                StatusCode::SERVICE_UNAVAILABLE,
                NO_LEADER,
            )));
        }
        return Ok(caprock_health::evaluate(&facts));
    }
    let jobs = jobs::counted_in_time(&reader).await;
    let build = move |reader: &Reader| {
        add_costly_facts(reader, jobs, &mut facts);
        Ok(caprock_health::evaluate(&facts))
    };
    reader.build(build).await
}

fn add_costly_facts(reader: &Reader, jobs: Option<Census>, facts: &mut Facts) {
    let (console, snapshot) = (&reader.console, &reader.snapshot());
    let mut agents = health_facts::agents(&console.health_sources, snapshot, |role| {
        reader.sees_role(role)
    });
    agents.hides_volumes = !reader.allows_all(Action::ViewRoles);
    facts.agents = Some(agents);
    let mut capacity = Capacity::default();
    for agent in snapshot.reachable_agents() {
        capacity.add(&agent.total, &agent.used);
    }
    facts.capacity = Some(capacity);
    facts.certificates = Some(console.health_sources.certificates());
    if reader.allows_all(Action::ViewFlags) {
        for ((source, _), purposes) in snapshot.registry.openings().grouped() {
            let purposes = Purpose::list(&purposes);
            facts.openings.push(format!("{source} for {purposes}"));
        }
    }

    let work = facts.work.get_or_insert_default();
    let (listed, others) = jobs.map(|it| (it.listed, it.others)).unzip();
    (work.jobs, work.untroubled_jobs) = (listed.map(Into::into), others.unwrap_or_default());
    work.is_filtered = reader.selection.is_explicit() || !reader.allows_all(Action::ViewTasks);
    work.failed_tasks = tasks::failures_since(reader, snapshot, facts.now_ms - RECENT_MS);
    let listed = snapshot.frameworks();
    let listed = listed.filter(|it| frameworks::is_listed(reader, it));
    work.disconnected_frameworks = listed.filter(|it| !snapshot.is_connected(it)).count();
    work.offer_holders = offer_holders(reader, snapshot);

    let owners = snapshot.registry.accounts().ranked().into_iter();
    let owners = owners
        .take(OWNERS_CONSIDERED)
        .filter(|(owner, _)| reader.caller.sees_client(Some(owner)))
        .map(|(owner, bytes)| (caprock_master_state::audit::clipped(owner), bytes));
    facts.state.get_or_insert_default().owners = owners.collect();
}

/// Names the listed frameworks that keep offers from another one. Some schedulers hold offers by
/// design, which does no harm while no other wants them.
fn offer_holders(reader: &Reader, snapshot: &Snapshot) -> Vec<String> {
    let now = clock::now();
    let (mut supplied, mut holders) = (BTreeSet::new(), BTreeSet::new());
    for offer in snapshot.view.offers.values() {
        let id = FrameworkId::from(&offer.outline.framework_id);
        if (now - offer.made_at).0 >= OFFER_HELD_MS
            && offer.resources.unreserved().quantities().get("cpus").0 > 0
        {
            holders.insert(id.clone());
        }
        supplied.insert(id);
    }
    let is_any_waiting = snapshot.registry.frameworks().any(|it| {
        let wants_offers = it.roles.iter().any(|role| !it.suppressed.contains(role));
        wants_offers && !it.is_job_runner && snapshot.is_connected(it) && !supplied.contains(&it.id)
    });
    if !is_any_waiting {
        return Vec::new();
    }
    let visible = snapshot.frameworks();
    let listed = visible.filter(|it| holders.contains(&it.id) && frameworks::is_listed(reader, it));
    listed.map(|it| it.info.name.clone()).collect()
}
