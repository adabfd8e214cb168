//! Each test changes the facts of a healthy cluster.

mod backups;
mod kinds;
mod reference;
mod seats;
mod store;

use caprock_jobs::JobId;
use caprock_jobs::view::{Counts, State, Summary};
use caprock_model::Millis;
use caprock_proto::caprock::admin::{BackupStatus, Member, QuorumStatusResponse, Replication};
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};

use super::Status::{Critical, Ok, Unknown, Warning};
use super::*;

const NOW_MS: i64 = 10 * RECENT_MS;

fn healthy() -> Facts {
    let member = |member_id| Member {
        member_id,
        voter: true,
        last_contact_ms: Some(5_000),
        ..Member::default()
    };
    let own = QuorumStatusResponse {
        member: Some(member(1)),
        members: (1..=3).map(member).collect(),
        serving: true,
        failure_tolerance: Some(1),
        backup: Some(BackupStatus::default()),
        ..QuorumStatusResponse::default()
    };
    Facts {
        now_ms: NOW_MS,
        quorum: Quorum {
            own,
            ..Quorum::default()
        },
        agents: Some(Agents {
            states: [(AgentState::Active, 2)].into(),
            ..Agents::default()
        }),
        ..Facts::default()
    }
}

fn verdict(change: impl FnOnce(&mut Facts)) -> Verdict {
    let mut facts = healthy();
    change(&mut facts);
    evaluate(&facts)
}

/// Returns the status, and the kinds of the problems with a `!` after those that raise an alarm.
fn judge(change: impl FnOnce(&mut Facts)) -> (Status, String) {
    let verdict = verdict(change);
    let mark = |it: &Problem| format!("{}{}", it.kind, it.alarm.as_ref().map_or("", |_| "!"));
    let kinds = Vec::from_iter(verdict.problems().map(mark));
    (verdict.status, kinds.join(" "))
}

#[track_caller]
fn expect(status: Status, kinds: &str, change: impl FnOnce(&mut Facts)) {
    assert_eq!(judge(change), (status, kinds.to_owned()));
}

#[test]
fn openings_are_remarks() {
    expect(Ok, "wide_opening", |facts| {
        let wide = facts.quorum.own.wide_opening.get_or_insert_default();
        wide.networks.push("10.0.0.0/8".to_owned());
    });
    expect(Ok, "narrow_openings", |facts| {
        facts.openings.push("10.2.0.5 for read".to_owned());
    });
}

#[test]
fn names_that_any_member_cannot_resolve_are_a_remark() {
    let unresolved = |facts: &mut Facts| {
        facts.quorum.own.unresolved_addresses = vec!["m3:5050".to_owned()];
        let mut follower = facts.quorum.own.clone();
        follower.member = follower.members.get(1).cloned();
        facts.followers = vec![follower];
    };
    expect(Ok, "names_unresolved", unresolved);
    let detail = verdict(unresolved).checks.pop().unwrap().detail;
    assert!(detail.starts_with("members 1, 2 cannot resolve m3:5050;"));
    expect(Ok, "names_slow", |facts| {
        facts.quorum.own.slowly_resolved_addresses = vec!["m3:5050".to_owned()];
    });
}

#[test]
fn issuer_or_file_that_any_member_cannot_use_is_a_warning() {
    let follower = |change: fn(&mut QuorumStatusResponse)| {
        let mut status = QuorumStatusResponse::default();
        change(&mut status);
        |facts: &mut Facts| facts.followers = vec![status]
    };
    expect(Ok, "", follower(|_| {}));
    let issuer = |it: &mut QuorumStatusResponse| it.issuer_failures.push("typo".to_owned());
    expect(Warning, "issuer_unusable!", follower(issuer));
    expect(Warning, "dns_unavailable!", |it| {
        it.quorum.own.dns_failure = "cannot listen on 0.0.0.0:53".to_owned();
    });
    let file = |it: &mut QuorumStatusResponse| it.refused_files.push("--acls".to_owned());
    expect(Warning, "reload_refused!", follower(file));
    expect(Warning, "reload_refused!", |it| file(&mut it.quorum.own));
}

#[test]
fn file_that_is_used_despite_a_mistake_is_a_warning() {
    let flags = || vec!["--acls".to_owned()];
    expect(Warning, "file_doubtful", |it| {
        it.quorum.own.doubtful_files = flags();
    });
    expect(Warning, "file_doubtful", |it| it.has_undecided_acls = true);
    expect(Warning, "file_doubtful", |it| {
        it.agents.as_mut().unwrap().undecided_acls = vec!["a".to_owned()];
    });
}

#[test]
fn setting_that_outlasts_its_flag_is_a_warning() {
    expect(Warning, "setting_kept", |it| {
        it.kept_settings.push("open".to_owned());
    });
}

#[test]
fn agent_that_cannot_start_some_tasks_is_a_warning() {
    expect(Warning, "agents_limited", |it| {
        it.agents.as_mut().unwrap().launch_problems = vec![("a".to_owned(), "no".to_owned())];
    });
}

#[test]
fn firewall_that_blocks_published_ports_is_a_remark() {
    expect(Ok, "agents_ports_blocked", |it| {
        it.agents.as_mut().unwrap().blocked_ports = vec![("a".to_owned(), "no".to_owned())];
    });
}

#[test]
fn agent_that_cannot_reach_a_running_master_is_a_remark() {
    let unreached = |facts: &mut Facts, address: &str| {
        facts.quorum.own.members[1].address = "m2:5050".to_owned();
        let agents = facts.agents.as_mut().unwrap();
        agents.unreached_masters = vec![("a".to_owned(), vec![address.to_owned()])];
    };
    expect(Ok, "agents_partly_connected", |it| unreached(it, "m2:5050"));
    expect(Ok, "", |it| unreached(it, "removed:5050"));
    expect(Warning, "member_down!", |it| {
        unreached(it, "m2:5050");
        it.quorum.own.members[1].last_contact_ms = None;
    });
}

fn job(kind: &str, state: State, waiting: usize, age_ms: i64) -> Summary {
    Summary {
        id: JobId(1),
        name: "web".to_owned(),
        kind: kind.to_owned().into(),
        state,
        user: "nobody".to_owned(),
        principal: None,
        team: None,
        priority: 0,
        submitted_at: Millis(0),
        ended_at: Some(Millis(NOW_MS - age_ms)),
        unneeded: false,
        tasks: Counts {
            waiting,
            ..Counts::default()
        },
        unhealthy: None,
        unreachable: None,
        awaited_agent: None,
        crashes: None,
        reason: String::new(),
        on_hold: false,
        position: None,
        on_behalf_of: None,
        expected_start: None,
        obstacle: None,
        next_start: None,
        skipped_runs: None,
        started_by: None,
        labels: [].into(),
    }
}

fn with_jobs(jobs: Vec<Summary>, is_filtered: bool) -> impl FnOnce(&mut Facts) {
    move |it| {
        it.work = Some(Work {
            jobs: Some(jobs.into()),
            is_filtered,
            ..Work::default()
        });
    }
}

#[test]
fn members_that_are_down_or_stalled_are_warnings_and_catching_up_is_not() {
    expect(Ok, "", |_| {});
    expect(Warning, "member_down! no_failure_tolerance", |it| {
        it.quorum.own.members[1].last_contact_ms = Some(5_001);
        it.quorum.own.failure_tolerance = Some(0);
    });
    for (state, status, kinds) in [
        (ReplicationState::Current, Ok, ""),
        (ReplicationState::CatchingUp, Ok, "member_behind!"),
        (ReplicationState::Snapshot, Ok, "member_behind!"),
        (ReplicationState::Stalled, Warning, "member_stalled!"),
    ] {
        expect(status, kinds, |it| {
            it.quorum.own.members[1].replication = Some(Replication {
                state: state.name().to_owned(),
                ..Replication::default()
            });
        });
    }
    expect(Critical, "state_differs!", |it| {
        it.quorum.differing.insert(2, String::new());
    });
}

#[test]
fn missing_key_is_reported_for_the_member_or_else_for_the_cluster() {
    expect(Warning, "ca_locked!", |it| it.quorum.lacks_ca_key = true);
    expect(Warning, "member_lacks_key!", |it| {
        it.quorum.lacks_ca_key = true;
        it.quorum.own.members[0].missing_key = "lacks a key".to_owned();
    });
}

#[test]
fn single_master_is_healthy_without_failure_tolerance() {
    expect(Ok, "", |it| {
        it.quorum.own.members.truncate(1);
        it.quorum.own.failure_tolerance = Some(0);
    });
}

#[test]
fn follower_never_calls_the_cluster_healthy() {
    for (reason, is_leaderless, status, kinds) in [
        ("", false, Unknown, ""),
        ("behind", false, Warning, "member_not_ready"),
        ("alone", true, Critical, "no_leader"),
    ] {
        expect(status, kinds, |it| {
            it.quorum.own.serving = false;
            it.quorum.own.not_ready = Some(reason.to_owned());
            it.quorum.is_leaderless = is_leaderless;
        });
    }
}

#[test]
fn agent_that_cannot_confine_a_team_is_a_warning() {
    expect(Warning, "agents_unconfined", |it| {
        let gap = ("node".to_owned(), caprock_model::Confinement::FULL);
        it.agents.as_mut().unwrap().unconfined.push(gap);
    });
}

#[test]
fn missing_agents_are_a_warning_and_a_mass_loss_is_critical() {
    for (state, mass_loss, status, kinds) in [
        (AgentState::Draining, None, Ok, "agents_draining"),
        (AgentState::Unreachable, None, Warning, "agents_unreachable"),
        (
            AgentState::Disconnected,
            Some(6),
            Critical,
            "agents_disconnected agents_missing",
        ),
    ] {
        expect(status, kinds, |it| {
            let agents = it.agents.as_mut().unwrap();
            agents.states.insert(state, 6);
            agents.mass_loss = mass_loss;
        });
    }
    expect(Warning, "no_active_agent", |it| {
        it.agents = Some(Agents::default());
    });
}

#[test]
fn absent_agents_are_named() {
    let verdict = verdict(|it| {
        let agents = it.agents.as_mut().unwrap();
        agents.add("dead", AgentState::Unreachable);
        for number in 1..=6 {
            agents.add(&format!("n{number}"), AgentState::Disconnected);
        }
    });
    assert_eq!(
        verdict.checks[1].detail,
        "2 active, 6 disconnected (n1, n2, n3, n4, n5 and others), 1 unreachable (dead)"
    );
    let first = verdict.problems().next().unwrap();
    assert_eq!(first.message, "1 agent is unreachable (dead)");
}

#[test]
fn only_recent_failures_and_services_that_wait_are_remarks() {
    for (job, status, kinds) in [
        (job("batch", State::Failed, 0, RECENT_MS), Ok, "job_failed"),
        (job("batch", State::Failed, 0, RECENT_MS + 1), Ok, ""),
        (job("batch", State::Queued, 1, 0), Ok, ""),
        (job("service", State::Running, 1, 0), Ok, "service_degraded"),
    ] {
        expect(status, kinds, with_jobs(vec![job], false));
    }
}

#[test]
fn service_whose_instances_run_but_fail_their_check_is_degraded() {
    let mut web = job("service", State::Running, 0, 0);
    expect(Ok, "", with_jobs(vec![web.clone()], false));
    web.unhealthy = Some(1);
    expect(Ok, "service_degraded", with_jobs(vec![web], false));
}

#[test]
fn service_that_keeps_crashing_is_degraded_between_its_crashes() {
    let mut web = job("service", State::Running, 0, 0);
    web.crashes = Some(caprock_jobs::view::Crashes {
        count: 3,
        reason: caprock_jobs::timeline::EndReason::Exit,
        message: String::new(),
    });
    expect(Ok, "service_degraded", with_jobs(vec![web], false));
}

#[test]
fn schedule_that_skips_its_runs_is_a_remark() {
    let mut dump = job("scheduled", State::Scheduled, 0, 0);
    expect(Ok, "", with_jobs(vec![dump.clone()], false));
    dump.skipped_runs = Some(3);
    expect(Ok, "schedule_stalled", with_jobs(vec![dump], false));
}

#[test]
fn single_writer_that_waits_for_its_agent_suggests_marking_it_gone() {
    let mut migration = job("batch", State::Cancelling, 0, 0);
    expect(Ok, "", with_jobs(vec![migration.clone()], false));
    migration.awaited_agent = Some("a1".to_owned());
    let waiting = || with_jobs(vec![migration.clone()], false);
    expect(Warning, "writers_waiting", waiting());
    let verdict = verdict(waiting());
    let message = &verdict.problems().next().unwrap().message;
    assert!(message.contains("`caprock agent gone a1`"), "{message}");
}

#[test]
fn many_failed_jobs_are_all_counted_but_not_all_listed() {
    let verdict = verdict(with_jobs(
        vec![job("batch", State::Failed, 0, 0); 100],
        false,
    ));
    assert_eq!(verdict.problems().count(), 6);
    assert_eq!(verdict.problems().map(|it| it.count).sum::<usize>(), 100);
}

#[test]
fn hidden_jobs_make_their_check_unknown_unless_a_visible_one_needs_an_operator() {
    let statuses = |jobs| {
        let verdict = verdict(with_jobs(jobs, true));
        let check = verdict.checks.iter().find(|it| it.name == "jobs");
        (verdict.status, check.unwrap().status)
    };
    assert_eq!(statuses(vec![]), (Ok, Unknown));
    let failed = job("batch", State::Failed, 0, 0);
    assert_eq!(statuses(vec![failed]), (Ok, Unknown));
    let mut writer = job("batch", State::Running, 0, 0);
    writer.awaited_agent = Some("a1".to_owned());
    assert_eq!(statuses(vec![writer]), (Warning, Warning));
}

#[test]
fn framework_that_keeps_offers_from_others_is_a_warning() {
    expect(Warning, "offers_unanswered", |facts| {
        facts.work.get_or_insert_default().offer_holders = vec!["frozen".to_owned()];
    });
}

#[test]
fn untroubled_jobs_count_without_being_listed() {
    let verdict = verdict(|facts| {
        facts.work = Some(Work {
            jobs: Some([job("web", State::Running, 0, 0)].into()),
            untroubled_jobs: vec![(State::Queued, 7), (State::Running, 2)],
            ..Work::default()
        });
    });
    let check = verdict.checks.iter().find(|it| it.name == "jobs").unwrap();
    assert!(check.detail.starts_with("3 running, 7 queued"), "{check:?}");
}

#[test]
fn state_warns_from_half_of_the_quota_and_its_alarms_name_no_owner() {
    for (used, status, kinds) in [
        (49, Ok, ""),
        (50, Warning, "state_half_full!"),
        (89, Warning, "state_half_full!"),
        (90, Critical, "state_full! state_half_full!"),
    ] {
        let fill = |it: &mut Facts| {
            it.state = Some(StateSize {
                used,
                quota: 100,
                owners: vec![("shop".to_owned(), used)],
            });
        };
        expect(status, kinds, fill);
        assert!(
            verdict(fill)
                .problems()
                .all(|it| !it.message.contains("shop"))
        );
    }
}

#[test]
fn only_a_certificate_without_a_successor_is_overdue() {
    let record = |issued_ms| CertificateRecord {
        role: IdentityRole::Agent.into(),
        id: "a".to_owned(),
        issued_ms,
        ends_ms: issued_ms + 100,
        ..CertificateRecord::default()
    };
    let status = |all: &[_], now_ms| Certificates::of(all, now_ms).check().status;
    assert_eq!(status(&[record(0)], 60), Ok);
    assert_eq!(status(&[record(0)], 80), Warning);
    assert_eq!(status(&[record(50), record(0)], 80), Ok);
    let detail = Certificates::of(&[record(0)], 0).check().detail;
    assert!(detail.ends_with("1970-01-01 00:00:00 UTC"), "{detail}");
}
