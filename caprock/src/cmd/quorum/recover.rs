//! `caprock quorum recover`: creates a new cluster from the data of one surviving member.

use std::process::ExitCode;

use caprock_jobs::JobId;
use caprock_jobs::view::quarantine::Restart;
use caprock_master::epochs::probe::OldMembers;
use caprock_master::offline::{self, Contents, Risks, Survey, TailEntry};
use serde::Serialize;

use crate::cli::RecoverFlags;
use crate::cmd::recovery;
use crate::cmd::restore::LOST_CHANGES;
use crate::output::{self, Fact, Format};

/// The maximum number of uncertain entries or of jobs that are listed. The rest are only counted.
const LISTED: usize = 20;

/// What a recovery would do, or did.
#[derive(Debug, Serialize)]
struct Plan {
    data_dir: std::path::PathBuf,
    member_id: u64,
    address: String,
    cluster_id: String,
    epoch: u64,
    term: u64,
    led: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    damage: Option<String>,
    snapshot_index: u64,
    committed_index: u64,
    last_index: u64,
    last_term: u64,
    uncertain: Vec<Uncertain>,
    dropped_members: Vec<Dropped>,
    digest: String,
    counts: std::collections::BTreeMap<&'static str, u64>,
    /// The addresses of the masters that report a leader. They prevent a recovery.
    working_members: Vec<String>,
    /// The addresses of the masters that run without a leader.
    leaderless_members: Vec<String>,
    new_epoch: u64,
    carried_out: bool,
    /// The time of the last change in this member's data.
    last_change_ms: Option<i64>,
    /// The batch jobs and schedules that lost entries may have run or cancelled.
    unfinished_jobs: Vec<Unfinished>,
    hold: bool,
}

#[derive(Debug, Serialize)]
struct Unfinished {
    id: JobId,
    name: String,
}

#[derive(Debug, Serialize)]
struct Uncertain {
    index: u64,
    term: u64,
    what: String,
}

#[derive(Debug, Serialize)]
struct Dropped {
    member_id: u64,
    address: String,
}

pub fn run(flags: &RecoverFlags) -> anyhow::Result<ExitCode> {
    recovery::act_as_owner(&flags.data_dir)?;
    let (survey, contents, risks) = offline::examine(&flags.data_dir)?;
    // This member's own address is asked too, because the directory may be a copy.
    let members = survey.members.iter().map(|(_, address, _)| address);
    let addresses = members.chain(survey.previous_members.values()).cloned();
    let old = recovery::ask(&survey.cluster_id, addresses, None)?;
    if flags.yes {
        recovery::check(&old, flags.take_over)?;
    }
    let previous = survey.epoch.max(survey.gave_way_to);
    let new_epoch = recovery::new_epoch(previous, &old, flags.take_over);
    let mut plan = plan(flags, &survey, (contents, risks), old, new_epoch.number);
    if flags.output == Format::Table {
        show(&plan)?;
    }
    if !flags.yes {
        if flags.output == Format::Json {
            output::print_one(&plan)?;
        } else if !plan.working_members.is_empty() {
            println!(
                "\nNothing was changed. The cluster still has a leader, so it needs no recovery. \
                 To repair\none master, use `caprock token create --replace`."
            );
        } else {
            println!(
                "\nNothing was changed. If other members survived, check their directories too, \
                 and use\nthe one whose log ends at the highest term and index. To recover, \
                 repeat with --yes."
            );
        }
        return Ok(ExitCode::SUCCESS);
    }
    let restart = if flags.no_hold {
        Restart::RestoreWithoutQuarantine
    } else {
        Restart::Restore
    };
    let recovered = offline::recover(&flags.data_dir, new_epoch, restart)?;
    plan.carried_out = true;
    if flags.output == Format::Json {
        output::print_one(&plan)?;
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "\nDone: member {} is the only member of the cluster, in epoch {}, continuing at index \
         {}.\nCopy of the previous directory: {}\nStart the member as usual. It revokes the \
         certificates of the dropped members, and they stop if\nthey return. Add their machines \
         with an empty --data-dir and `caprock token create --voter`.",
        recovered.member_id,
        recovered.epoch,
        recovered.index,
        recovered.kept.display()
    );
    Ok(ExitCode::SUCCESS)
}

fn plan(
    flags: &RecoverFlags,
    survey: &Survey,
    (contents, risks): (Contents, Risks),
    old: OldMembers,
    new_epoch: u64,
) -> Plan {
    let (own, others): (Vec<_>, Vec<_>) = survey
        .members
        .iter()
        .partition(|(id, ..)| *id == survey.member_id);
    let dropped = others.into_iter().map(|(id, address, _)| Dropped {
        member_id: *id,
        address: address.clone(),
    });
    Plan {
        data_dir: flags.data_dir.clone(),
        member_id: survey.member_id,
        address: own
            .first()
            .map_or_else(String::new, |(_, address, _)| address.clone()),
        cluster_id: survey.cluster_id.clone(),
        epoch: survey.epoch,
        term: survey.term,
        led: survey.led,
        damage: survey.damage.clone(),
        snapshot_index: survey.snapshot_index.0,
        committed_index: survey.committed_index.0,
        last_term: survey.last.0,
        last_index: survey.last.1.0,
        uncertain: survey.tail.iter().map(uncertain).collect(),
        dropped_members: dropped.collect(),
        digest: contents.digest,
        counts: contents.counts.into_iter().collect(),
        working_members: old.working,
        leaderless_members: old.leaderless,
        new_epoch,
        carried_out: false,
        last_change_ms: risks.last_change.map(|it| it.0),
        unfinished_jobs: Vec::from_iter(
            risks
                .jobs
                .into_iter()
                .map(|(id, name)| Unfinished { id, name }),
        ),
        hold: !flags.no_hold,
    }
}

fn uncertain(entry: &TailEntry) -> Uncertain {
    let own = || "of the quorum itself".to_owned();
    Uncertain {
        index: entry.index.0,
        term: entry.term,
        what: entry
            .command
            .as_ref()
            .map_or_else(own, offline::command_name),
    }
}

fn show(plan: &Plan) -> anyhow::Result<()> {
    let role = if plan.led { "leader" } else { "follower" };
    let dropped: Vec<String> = plan
        .dropped_members
        .iter()
        .map(|member| format!("{}={}", member.member_id, member.address))
        .collect();
    let age = plan.last_change_ms.map(|at| {
        let age = output::ago(at.saturating_mul(1_000_000), output::now_ms());
        format!("{age} ago, at {}", output::utc(at))
    });
    let mut facts = vec![
        Fact::new("last change", age.as_deref().unwrap_or("unknown")),
        Fact::new("directory", &plan.data_dir.display()),
        Fact::new("cluster", &plan.cluster_id),
        Fact::new("member", &format!("{} at {}", plan.member_id, plan.address)),
        Fact::new("epoch", &plan.epoch),
        Fact::new("newest term", &format!("{} ({role})", plan.term)),
        Fact::new("snapshot up to", &plan.snapshot_index),
        Fact::new(
            "committed up to",
            &format!("{}, as far as it knows", plan.committed_index),
        ),
        Fact::new(
            "log ends at",
            &format!("{} (term {})", plan.last_index, plan.last_term),
        ),
        Fact::new("digest there", &plan.digest),
    ];
    if let Some(damage) = &plan.damage {
        facts.push(Fact::new("damaged", damage));
    }
    let counts = plan.counts.iter().filter(|(_, count)| **count > 0);
    facts.extend(counts.map(|(noun, count)| Fact::new(noun, count)));
    facts.push(Fact::new("members dropped", &dropped.join(", ")));
    for (name, addresses) in [
        ("running with a leader", &plan.working_members),
        ("running without a leader", &plan.leaderless_members),
    ] {
        if !addresses.is_empty() {
            facts.push(Fact::new(name, &addresses.join(", ")));
        }
    }
    facts.push(Fact::new("new epoch", &plan.new_epoch));
    output::print(Format::Table, &facts, "facts")?;
    show_uncertain(plan);
    println!("\nIf the cluster kept working after this member's last change,\n{LOST_CHANGES}");
    show_jobs(plan);
    Ok(())
}

fn show_jobs(plan: &Plan) {
    let count = plan.unfinished_jobs.len();
    if count == 0 {
        return;
    }
    println!("\nThese jobs and schedules may have run or been cancelled since:");
    for job in plan.unfinished_jobs.iter().take(LISTED) {
        println!("  {} ({})", job.id, job.name);
    }
    if count > LISTED {
        println!("  and {} more, which -o json lists", count - LISTED);
    }
    if plan.hold {
        println!("They are held until you decide: see `caprock restore status`.");
    } else {
        println!("They may run again, because of --no-hold.");
    }
}

fn show_uncertain(plan: &Plan) {
    let count = plan.uncertain.len();
    if count > 0 {
        println!("\n{count} entries at the end may never have been accepted. They are kept:");
        for entry in plan.uncertain.iter().take(LISTED) {
            println!("  {} (term {}): {}", entry.index, entry.term, entry.what);
        }
        if count > LISTED {
            println!("  and {} more", count - LISTED);
        }
    }
    let index = plan.last_index;
    if plan.damage.is_some() {
        println!(
            "\nThe log is damaged: entries that this member or the dropped members accepted \
             after\nentry {index} are lost. Use another survivor if there is one."
        );
    } else if plan.led {
        println!(
            "\nThis member led term {}, so it has every entry accepted in that term. Entries \
             after\n{index} are lost only if the dropped members elected a later leader.",
            plan.term
        );
    } else {
        println!(
            "\nThis member was a follower: entries that the dropped members accepted after \
             entry {index} are\nlost, and their number is unknown. Running tasks that are \
             missing from the log are adopted\nwhen their agents reconnect."
        );
    }
}
