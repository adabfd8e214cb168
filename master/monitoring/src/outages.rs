//! Records each interval without a serving leader. Every member samples its own state, and the
//! leader that ends an interval writes the event. `caprock_quorum::outages` has the rules.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use caprock_master_state::events::elections::{self, Recorded};
use caprock_master_state::events::notice;
use caprock_master_state::freshness;
use caprock_master_state::published::Published;
use caprock_model::{DurationMs, Millis};
use caprock_process::{clock, pauses};
use caprock_proto::caprock::admin::{QuorumStatusRequest, ServiceAccount};
use caprock_quorum::Members;
use caprock_quorum::outages::{Account, Cause, Facts, LONG, LastRecord, Sample, Service, Spell};
use caprock_raft_store::{Departure, Leadership, LeadershipId, MemberStatus, ProposeError};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};

use crate::admin::AdminService;
use crate::leader_health;

/// The interval between samples, and between attempts to write a record.
const TICK: Duration = Duration::from_millis(100);
/// A member that does not give its account within this time counts as missing.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads when this member's previous process last had a leader. It must run before this process
/// stores a newer time.
pub fn recall(published: &Published, data_dir: &Path) {
    if let Some((at, index)) = freshness::stored(data_dir) {
        published.outages.lock().recall(at, index);
    }
}

/// Returns this member's account, for a leader that asks.
pub fn report(published: &Published) -> ServiceAccount {
    let now = clock::now();
    let account = published.outages.lock().account(now);
    ServiceAccount {
        served_ms_ago: account.service.map(|it| now.since(it.at).0),
        index: account.service.map_or(0, |it| it.index),
        is_own: account.service.is_some_and(|it| it.is_own),
        present_ms: now.since(account.present_since).0,
        unheard: account.unheard.into_iter().collect(),
    }
}

/// Runs until it is dropped.
pub async fn run(admin: &AdminService) {
    let mut leadership = admin.store.leadership();
    let mut recording: Option<(LeadershipId, BoxFuture<'_, ()>)> = None;
    loop {
        let current = leadership.borrow_and_update().clone();
        // The time comes first, so that a pause in between cannot count as service.
        let now = clock::now();
        let sample = sample(admin, &current, now);
        let unrecorded = {
            let mut watch = admin.published.outages.lock();
            watch.sample(now, sample);
            let own = current.own();
            own.zip(own.and_then(|own| watch.unrecorded((own.term, own.serial))))
        };
        recording.take_if(|(own, _)| current.own() != Some(*own));
        if recording.is_none() {
            recording = unrecorded.map(|(own, spell)| (own, record(admin, own, spell).boxed()));
        }
        let recorded = async {
            match &mut recording {
                Some((_, work)) => work.await,
                None => std::future::pending().await,
            }
        };
        let is_recorded = tokio::select! {
            () = recorded => true,
            Ok(()) = leadership.changed() => false,
            () = tokio::time::sleep(TICK) => false,
        };
        if is_recorded {
            recording = None;
        }
    }
}

fn sample(admin: &AdminService, leadership: &Leadership, now: Millis) -> Sample {
    let store = &admin.store;
    let age = DurationMs(admin.published.age_ms().try_into().unwrap_or(i64::MAX));
    let registry = admin.published.registry();
    let applied = registry.applied();
    // The term is read after the age, so that the age cannot come from a newer leader.
    let is_recorded = |it: Recorded| it.term == store.watch().borrow().term;
    match leadership {
        Leadership::Leading { term, serial, .. } if store.has_quorum_lease() => Sample::Serving {
            leadership: (*term, *serial),
            applied,
        },
        Leadership::Following(_)
            if age < LONG && elections::last_recorded(&registry).is_some_and(is_recorded) =>
        {
            Sample::Following {
                current_at: now - age,
                applied,
            }
        }
        _ => Sample::Waiting {
            unheard: unheard(admin),
        },
    }
}

/// Returns the voters that have missed several heartbeats of this leader.
fn unheard(admin: &AdminService) -> Members {
    let status = admin.store.status();
    if !status.is_leader() {
        return Members::new();
    }
    let (contacts, limit) = (admin.store.contacts(), admin.store.election_timeout() / 2);
    let is_silent = |id: &u64| contacts.get(id).is_none_or(|silence| *silence >= limit);
    let voters = status.members.iter().filter(|it| it.voter);
    let others = voters.map(|it| it.id).filter(|id| *id != admin.member.id);
    others.filter(is_silent).collect()
}

/// Writes the record of the interval before this spell. It is dropped when the leadership ends.
async fn record(admin: &AdminService, own: LeadershipId, spell: Spell) {
    let (published, term) = (&admin.published, own.term);
    let facts = facts(admin, spell).await;
    let mut event =
        elections::describe(&published.registry(), &admin.member, term, &facts).record(None);
    event.time_ms -= clock::now().since(spell.from).0;
    let entry = || notice::entry(&admin.store, vec![event.clone()]);
    while let Err(error) = admin.store.propose_in(own, entry()).await {
        // A leader without its lease also refuses with `NotLeader`, and may regain the lease. After
        // any other failure the entry may be in the log, where it commits if this leader stays.
        if !matches!(
            error,
            ProposeError::Overloaded | ProposeError::NotLeader { .. }
        ) {
            tracing::warn!(%error, term, "the election event is not committed yet");
            break;
        }
        tokio::time::sleep(TICK).await;
    }
    let earlier = facts.last_record.map(|it| it.index);
    loop {
        let last = elections::last_recorded(&published.registry());
        if let Some(last) = last.filter(|it| Some(it.index) != earlier) {
            published.outages.lock().recorded(last.index);
            return;
        }
        tokio::time::sleep(TICK).await;
    }
}

async fn facts(admin: &AdminService, spell: Spell) -> Facts {
    let (now, wall) = (clock::now(), clock::wall());
    let last = elections::last_recorded(&admin.published.registry());
    let contact = admin.store.last_contact();
    let contact = contact.filter(|it| last.is_none_or(|last| it.term >= last.term));
    let heard = contact.filter(|it| last.is_some_and(|last| it.term == last.term));
    let departure = contact.and_then(|it| it.departure).map(|it| match it {
        Departure::Transferred => Cause::Transfer,
        Departure::Exited => Cause::LeaderExited,
        Departure::Disconnected => Cause::LeaderDisconnected,
    });
    // An announced transfer may have failed, and its leader recovered.
    let hang = elections::announced_hang(&admin.published.registry());
    let hang = hang.filter(|_| departure == Some(Cause::Transfer));

    let mut voters = admin.store.status().members;
    voters.retain(|it| it.voter);
    let own = admin.published.outages.lock().account(now);
    let mut accounts = BTreeMap::from([(admin.member.id, own)]);
    if spell.needs_accounts && last.is_some() {
        let others = voters.iter().filter(|it| it.id != admin.member.id);
        let answers = join_all(others.map(|member| ask(admin, member))).await;
        accounts.extend(answers.into_iter().flatten());
    }
    Facts {
        leader: admin.member.id,
        spell,
        voters: voters.iter().map(|it| it.id).collect(),
        last_record: last.map(|it| LastRecord {
            index: it.index,
            at: now - wall.since(Millis(it.time_ms)),
        }),
        previous: contact.map(|it| it.leader).or(last.map(|it| it.member)),
        departure,
        heard_at: heard.map(|it| now - DurationMs(it.silence.as_millis() as i64)),
        hang,
        accounts,
    }
}

async fn ask(admin: &AdminService, member: &MemberStatus) -> Option<(u64, Account)> {
    let asking = async {
        let mut client = leader_health::connect(&admin.tls, &member.address).await?;
        client.quorum_status(QuorumStatusRequest {}).await.ok()
    };
    let answer = pauses::timeout(RESPONSE_TIMEOUT, asking).await.ok()??;
    let now = clock::now();
    // A member that gives no account has answered, so it does not count as missing.
    let account = answer.into_inner().service_account.map(|it| Account {
        service: it.served_ms_ago.map(|ms| Service {
            at: now - DurationMs(ms),
            index: it.index,
            is_own: it.is_own,
        }),
        present_since: now - DurationMs(it.present_ms),
        unheard: it.unheard.into_iter().collect(),
    });
    Some((member.id, account.unwrap_or_default()))
}
