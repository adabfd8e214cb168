//! Mutation tests: each deliberate fault and the oracle that must catch it. An oracle that has
//! never caught anything proves nothing.

use caprock_jobs::Spec;
use caprock_model::faults;

use crate::case::Case;
use crate::jobs::{Request, TOO_MANY_PORTS, full_queue, projects, short_tasks};
use crate::operator::Operation;
use crate::oracle::property;
use crate::run::run_case;
use crate::sizes::Sizing;

/// The maximum number of seeds to try per fault.
pub const SEEDS: u64 = 1_000;

/// A fault, and the oracles that must detect it.
#[derive(Debug, Clone, Copy)]
pub struct Mutant {
    /// The name in the `faults.rs` of the crate that has it.
    pub fault: &'static str,
    /// Any of these oracles may catch it. The first is the intended one.
    pub caught_by: &'static [&'static str],
    /// A part of the violation's text, where one oracle checks several promises.
    pub text: &'static str,
}

/// The result for one mutant.
#[derive(Debug, Clone)]
pub struct Caught {
    pub mutant: Mutant,
    /// The first seed that exposes it, and the violated property.
    pub first: Option<(u64, &'static str)>,
}

/// The faults that need lists of short tasks.
const LIST_FAULTS: [(&str, &str); 9] = [
    ("StartListsAtOnce", "of its list"),
    ("StartListsAtOnce", "exceed the memory"),
    ("StartListsAtOnce", "exceed max_running"),
    ("IgnoreLimits", "exceed the quota"),
    ("ProlongLists", "starts too late"),
    ("KeepReturnedTasks", "starts although it was returned"),
    ("ReturnAfterReboot", "is returned although it has started"),
    ("SendOnlyEnds", "in the log without"),
    ("CountReturns", "but is an attempt"),
];

/// The faults that need a leader that resumes in the same term.
const RESUMPTION_FAULTS: [(&str, &[&str], &str); 3] = [
    ("ResumeEarly", &[property::LAUNCHES], "was never sent"),
    (
        "IgnoreResumptions",
        &[property::LEADERSHIPS],
        "sends an update",
    ),
    (
        "TrustEarlierReports",
        &[property::LEADERSHIPS],
        "on a report",
    ),
];

/// Returns every mutant.
pub fn all() -> Vec<Mutant> {
    use property::*;

    let faults: [(&str, &'static [&'static str]); _] = [
        ("LoseLaunches", &[LAUNCHES]),
        ("LaunchAgain", &[ONCE]),
        ("RelaunchAfterReboot", &[ONCE]),
        ("OfferWhatIsUsed", &[RESOURCES]),
        ("OfferTwice", &[OFFERS]),
        ("ObeyTheDeposed", &[TERMS]),
        ("SkipEntries", &[DIGESTS]),
        ("RepeatUpdates", &[UPDATES]),
        ("TellOnce", &[UPDATES]),
        ("SkipCatchUp", &[VIEWS]),
        ("LieInReconciliation", &[RECONCILIATION]),
        ("RemoveAtOnce", &[DEADLINES]),
        ("RemoveNever", &[DEADLINES]),
        ("ShortenGrace", &[DEADLINES]),
        ("IgnoreAttempts", &[DEADLINES]),
        ("IgnoreQuota", &[QUOTA]),
        ("IgnorePongs", &[HEALTH]),
        ("GiveUpUpdates", &[UPDATES]),
        ("AnswerTwice", &[ANSWERS]),
        ("IgnoreExits", &[LIVENESS]),
        ("ForgetOperations", &[LIVENESS]),
        ("KeepCertificates", &[CERTIFICATES]),
        ("ForgetVolumes", &[VOLUMES]),
        ("OfferUnhealthy", &[CONDITIONS]),
        ("LaunchUnasked", &[CONDITIONS]),
        ("ReleaseFallbacks", &[JOBS, STORE]),
    ];
    let size_faults = [
        ("KeepHugeStatuses", ""),
        ("KeepHugeInfos", "a framework has"),
        ("IgnoreStateQuota", "the state has"),
        ("IgnoreStateQuota", "was admitted"),
        ("WithholdReserve", "the task"),
        ("WithholdReserve", "the job"),
    ];
    let job_faults = [
        ("ForgetJobs", "the runner has the jobs"),
        ("SubmitAgain", "the runner has the jobs"),
        ("IgnoreDependencies", "has not succeeded"),
        ("RepeatSuccesses", "repeats work"),
        ("HideFailures", "did not really succeed"),
        ("StopBeforeReplacing", "before its replacement runs"),
        ("IgnoreParallel", "other instances are stopped"),
        ("SkipCanaries", "has an unpromoted version"),
        ("RollBackEarly", "was accepted, but"),
        ("KeepSurplus", "the instances are"),
        ("ForgetPlaces", "room that it had"),
        ("UpdateBeyondLimit", "without a drain"),
        ("KeepAgents", "the runner keeps agent"),
        ("IgnoreRefusedClaims", "its claim was refused"),
        ("ChargeWholeAgents", "a job that fits"),
        ("IgnoreParentGuarantee", "a job that fits"),
        ("NeverRescind", "a job that fits"),
        ("RepeatGangs", "repeats work"),
        ("ForgetVolumeBindings", "has its data on"),
        ("ForgetUsage", "is not in the log"),
        ("IgnoreUsage", "has no usage"),
        ("SplitGangs", "tasks of the gang"),
        ("EvictAnyone", "without consent"),
        ("EvictInVain", "without benefit"),
        ("ReclaimBeyondGuarantee", "without precedence"),
        ("GrowUnchecked", "beyond its sender's rights"),
        ("OverlapWriters", "a single writer runs twice"),
        ("GiveUpWriters", "a single writer runs twice"),
        ("ShutDownAtOnce", "is cut short"),
        ("IgnoreHolds", "is on hold"),
        ("IgnoreConstraints", "against its constraint"),
    ];
    let job_faults = job_faults.into_iter().chain(LIST_FAULTS);
    let eviction_faults = [
        ("EvictOwners", "without consent"),
        ("EvictAllBorrowers", "without benefit"),
        ("KeepBorrowers", "the owners lack resources"),
        ("DelayOwners", "no victim is left"),
    ];
    let store_faults = [
        ("MinorityHolds", "too few copies"),
        ("DropHolds", "too few copies"),
        ("RemoveLastCopy", "too few copies"),
        ("IgnoreStoreLimit", "exceed the limit"),
        ("KeepAbandonedChunks", "never deletes"),
        ("KeepResults", "never expires"),
        ("ExpireReadResults", "still needs an input"),
        ("SucceedUnsaved", "has succeeded, but its results"),
        ("OmitInputs", "has wrong inputs"),
        ("ReadFirstRun", "has wrong inputs"),
        ("ReplaceCheckpoints", "checkpoint has shrunk"),
    ];
    let store_faults = store_faults.map(|(fault, text)| (fault, &[STORE] as &[&str], text));
    let eviction_faults =
        eviction_faults.map(|(fault, text)| (fault, &[EVICTIONS] as &[&str], text));
    let faults = faults.map(|(fault, caught_by)| (fault, caught_by, ""));
    let job_faults = job_faults.map(|(fault, text)| (fault, &[JOBS] as &[&str], text));
    let size_faults = size_faults.map(|(fault, text)| (fault, &[SIZES] as &[&str], text));
    let mutant = |(fault, caught_by, text)| Mutant {
        fault,
        caught_by,
        text,
    };
    let all = faults.into_iter().chain(size_faults).chain(job_faults);
    let all = all
        .chain(eviction_faults)
        .chain(store_faults)
        .chain(RESUMPTION_FAULTS);
    all.map(mutant).collect()
}

/// Returns whether a case has the requests that a fault of the job runner needs. Skipping the other
/// seeds saves most of the time.
fn may_expose(fault: &str, case: &Case) -> bool {
    let submissions = case.job_requests.iter().filter_map(|it| match &it.what {
        Request::Submit(specs) => specs.first(),
        Request::Cancel(_)
        | Request::CancelTasks(..)
        | Request::Retry(..)
        | Request::Promote(_)
        | Request::Clean(_)
        | Request::Move(_)
        | Request::Act(..)
        | Request::SetPolicy(_)
        | Request::Trespass(_)
        | Request::CancelAll => None,
    });
    let specs: Vec<&Spec> = submissions.collect();
    let mut updates = specs.iter().enumerate().filter_map(|(at, old)| {
        let new = specs[at + 1..].iter().find(|it| it.name == old.name)?;
        (old.command != "fail").then_some((old, new))
    });
    let is_contended = specs.iter().any(|spec| spec.ports > 0);
    match fault {
        "KeepSurplus" => updates.any(|(old, new)| new.count < old.count),
        "IgnoreParallel" => updates.any(|(old, new)| {
            let service = new.service.as_ref().filter(|it| it.canaries == 0);
            let is_limited = service.is_some_and(|it| it.parallel < old.count.min(new.count));
            new.is_stateful() && is_limited && new.command != old.command
        }),
        "UpdateBeyondLimit" => case
            .operations
            .iter()
            .any(|it| matches!(it.what, Operation::SetQuota { role: "jobs", .. })),
        "GrowUnchecked" => specs.iter().any(|spec| spec.team.is_some()),
        "IgnoreHolds" => case
            .job_requests
            .iter()
            .any(|it| matches!(it.what, Request::Act(..))),
        "IgnoreConstraints" => specs.iter().any(|spec| !spec.constraints.is_empty()),
        "ForgetUsage" | "IgnoreUsage" => is_contended,
        "EvictAnyone" => specs.iter().any(|spec| spec.priority > 0),
        "EvictInVain" => specs.iter().any(|spec| spec.ports == TOO_MANY_PORTS),
        "ReclaimBeyondGuarantee" => case.lends && is_contended,
        "ChargeWholeAgents" | "IgnoreParentGuarantee" | "NeverRescind" => case.has_gpus,
        "KeepAgents" | "IgnoreRefusedClaims" => is_contended || case.has_gpus,
        "SplitGangs" | "RepeatGangs" => specs.iter().any(|spec| spec.gang),
        _ => !specs.is_empty() && !is_contended && !case.has_gpus,
    }
}

/// Returns the seed to try first. It only saves time: if the seed no longer exposes the fault, the
/// search continues with the next ones. `caprock-sim mutants` prints the current values.
fn likely_seed(mutant: Mutant) -> u64 {
    match (mutant.fault, mutant.text) {
        ("GiveUpUpdates" | "ForgetOperations" | "TrustEarlierReports", _) => 5,
        ("ResumeEarly", _) => 11,
        ("ObeyTheDeposed", _) => 24,
        ("EvictAllBorrowers", _) => 38,
        ("ForgetVolumeBindings" | "SubmitAgain", _) => 45,
        ("RemoveNever", _) => 51,
        ("LoseLaunches", _) => 58,
        ("IgnoreStateQuota", "the state has") | ("WithholdReserve", "the job") => 59,
        ("WithholdReserve", "the task") => 79,
        ("RelaunchAfterReboot", _) => 65,
        ("IgnoreUsage", _) => 74,
        ("ReclaimBeyondGuarantee", _) => 93,
        ("IgnoreRefusedClaims", _) => 20,
        ("IgnoreParentGuarantee", _) | ("IgnoreStateQuota", "was admitted") => 39,
        ("ChargeWholeAgents", _) => 150,
        ("KeepSurplus", _) => 223,
        ("UpdateBeyondLimit", _) => 279,
        ("IgnoreParallel", _) => 705,
        _ => 0,
    }
}

/// Runs seeds with the fault until an oracle detects it.
pub fn hunt(mutant: Mutant, seeds: u64) -> Caught {
    faults::set(Some(mutant.fault));
    let mut first = None;
    for seed in (0..seeds).map(|offset| (likely_seed(mutant) + offset) % seeds) {
        let case = match mutant.fault {
            "OverlapWriters" | "ShutDownAtOnce" => Case::of_maintenance(seed),
            "GiveUpWriters" => Case::of_single_writers(seed),
            "ForgetPlaces" | "UpdateBeyondLimit" => Case::of(full_queue::FIRST_SEED + seed),
            "ReadFirstRun" => Case::of(crate::jobs::nightly::seed(seed)),
            "ReleaseFallbacks" => Case::of(crate::jobs::releases::seed(seed)),
            "RepeatGangs" => Case::of_late_evictions(seed),
            "ShortenGrace" | "IgnoreAttempts" => Case::of_long_outages(seed),
            "LaunchUnasked" => Case::of(crate::lost_machines::seed(seed)),
            _ if LIST_FAULTS.iter().any(|it| it.0 == mutant.fault) => {
                Case::of(short_tasks::seed(seed))
            }
            _ if RESUMPTION_FAULTS.iter().any(|it| it.0 == mutant.fault) => {
                Case::of(crate::resumptions::seed(seed))
            }
            _ if mutant.caught_by == [property::STORE] => Case::of(projects::FIRST_SEED + seed),
            _ => Case::of(seed),
        };
        if mutant.caught_by == [property::JOBS] && !may_expose(mutant.fault, &case) {
            continue;
        }
        if mutant.caught_by == [property::EVICTIONS] && !case.lends {
            continue;
        }
        if mutant.caught_by == [property::SIZES] && Sizing::of(seed) == Sizing::Default {
            continue;
        }
        if let Err(violation) = run_case(case)
            && mutant.caught_by.contains(&violation.property)
            && violation.text.contains(mutant.text)
        {
            first = Some((seed, violation.property));
            break;
        }
    }
    faults::set(None);
    Caught { mutant, first }
}
