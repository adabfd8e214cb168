//! Mutation tests: each deliberate fault and the oracle that must catch it. An oracle that has
//! never caught anything proves nothing.

use caprock_jobs::Spec;
use caprock_model::faults::{self, Fault};

use crate::case::Case;
use crate::jobs::{Request, TOO_MANY_PORTS};
use crate::oracle::property;
use crate::run::run_case;
use crate::sizes::Sizing;

/// The maximum number of seeds to try per fault.
pub const SEEDS: u64 = 1_000;

/// A fault, and the oracles that must detect it.
#[derive(Debug, Clone, Copy)]
pub struct Mutant {
    pub fault: Fault,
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

/// Returns every mutant.
pub fn all() -> Vec<Mutant> {
    use property::*;

    let faults: [(Fault, &'static [&'static str]); _] = [
        (Fault::LoseLaunches, &[LAUNCHES]),
        (Fault::LaunchAgain, &[ONCE]),
        (Fault::RelaunchAfterReboot, &[ONCE]),
        (Fault::OfferWhatIsUsed, &[RESOURCES]),
        (Fault::OfferTwice, &[OFFERS]),
        (Fault::ObeyTheDeposed, &[TERMS]),
        (Fault::SkipEntries, &[DIGESTS]),
        (Fault::RepeatUpdates, &[UPDATES]),
        (Fault::TellOnce, &[UPDATES]),
        (Fault::SkipCatchUp, &[VIEWS]),
        (Fault::LieInReconciliation, &[RECONCILIATION]),
        (Fault::RemoveAtOnce, &[DEADLINES]),
        (Fault::RemoveNever, &[DEADLINES]),
        (Fault::IgnoreQuota, &[QUOTA]),
        (Fault::IgnorePongs, &[HEALTH]),
        (Fault::GiveUpUpdates, &[UPDATES]),
        (Fault::AnswerTwice, &[ANSWERS]),
        (Fault::IgnoreExits, &[LIVENESS]),
        (Fault::ForgetOperations, &[LIVENESS]),
        (Fault::KeepCertificates, &[CERTIFICATES]),
        (Fault::ForgetVolumes, &[VOLUMES]),
        (Fault::OfferUnhealthy, &[CONDITIONS]),
    ];
    let size_faults = [
        (Fault::KeepHugeStatuses, ""),
        (Fault::KeepHugeInfos, "a framework has"),
        (Fault::IgnoreStateQuota, "the state has"),
        (Fault::IgnoreStateQuota, "was admitted"),
        (Fault::WithholdReserve, "the task"),
        (Fault::WithholdReserve, "the job"),
    ];
    let job_faults = [
        (Fault::ForgetJobs, "the runner has the jobs"),
        (Fault::SubmitAgain, "the runner has the jobs"),
        (Fault::IgnoreDependencies, "has not succeeded"),
        (Fault::RepeatSuccesses, "repeats work"),
        (Fault::HideFailures, "did not really succeed"),
        (Fault::StopBeforeReplacing, "before its replacement runs"),
        (Fault::IgnoreParallel, "other instances are stopped"),
        (Fault::SkipCanaries, "has an unpromoted version"),
        (Fault::RollBackEarly, "was accepted, but"),
        (Fault::KeepSurplus, "the instances are"),
        (Fault::KeepAgents, "the runner keeps agent"),
        (Fault::IgnoreRefusedClaims, "its claim was refused"),
        (Fault::ChargeWholeAgents, "a job that fits"),
        (Fault::IgnoreParentGuarantee, "a job that fits"),
        (Fault::NeverRescind, "a job that fits"),
        (Fault::RepeatGangs, "repeats work"),
        (Fault::ForgetClaims, "has its data on"),
        (Fault::ForgetUsage, "is not in the log"),
        (Fault::IgnoreUsage, "has no usage"),
        (Fault::SplitGangs, "tasks of the gang"),
        (Fault::EvictAnyone, "without consent"),
        (Fault::EvictInVain, "without benefit"),
        (Fault::ReclaimBeyondGuarantee, "without precedence"),
    ];
    let eviction_faults = [
        (Fault::EvictOwners, "without consent"),
        (Fault::EvictAllBorrowers, "without benefit"),
        (Fault::KeepBorrowers, "the owners lack resources"),
        (Fault::DelayOwners, "no victim is left"),
    ];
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
    all.chain(eviction_faults).map(mutant).collect()
}

/// Returns whether a case has the requests that a fault of the job runner needs. Skipping the other
/// seeds saves most of the time.
fn may_expose(fault: Fault, case: &Case) -> bool {
    let submissions = case.job_requests.iter().filter_map(|it| match &it.what {
        Request::Submit(specs) => specs.first(),
        Request::Cancel(_) | Request::Promote(_) | Request::SetPolicy(_) | Request::CancelAll => {
            None
        }
    });
    let specs: Vec<&Spec> = submissions.collect();
    let mut updates = specs.iter().enumerate().filter_map(|(at, old)| {
        let new = specs[at + 1..].iter().find(|it| it.name == old.name)?;
        (old.command != "fail").then_some((old, new))
    });
    let is_contended = specs.iter().any(|spec| spec.ports > 0);
    match fault {
        Fault::KeepSurplus => updates.any(|(old, new)| new.count < old.count),
        Fault::IgnoreParallel => updates.any(|(old, new)| {
            let service = new.service.as_ref().filter(|it| it.canaries == 0);
            let is_limited = service.is_some_and(|it| it.parallel < old.count.min(new.count));
            new.is_stateful() && is_limited && new.command != old.command
        }),
        Fault::ForgetUsage | Fault::IgnoreUsage => is_contended,
        Fault::EvictAnyone => specs.iter().any(|spec| spec.priority > 0),
        Fault::EvictInVain => specs.iter().any(|spec| spec.ports == TOO_MANY_PORTS),
        Fault::ReclaimBeyondGuarantee => case.lends && is_contended,
        Fault::ChargeWholeAgents | Fault::IgnoreParentGuarantee | Fault::NeverRescind => {
            case.has_gpus
        }
        Fault::KeepAgents | Fault::IgnoreRefusedClaims => is_contended || case.has_gpus,
        Fault::SplitGangs | Fault::RepeatGangs => specs.iter().any(|spec| spec.gang),
        _ => !specs.is_empty() && !is_contended && !case.has_gpus,
    }
}

/// Returns the seed to try first. It only saves time: if the seed no longer exposes the fault, the
/// search continues with the next ones. `caprock-sim mutants` prints the current values.
fn likely_seed(mutant: Mutant) -> u64 {
    match (mutant.fault, mutant.text) {
        (Fault::GiveUpUpdates | Fault::ForgetOperations, _) => 5,
        (Fault::ObeyTheDeposed, _) => 24,
        (Fault::EvictAllBorrowers, _) => 38,
        (Fault::ForgetClaims | Fault::SubmitAgain, _) => 45,
        (Fault::RemoveNever, _) => 51,
        (Fault::LoseLaunches, _) => 58,
        (Fault::IgnoreStateQuota, "the state has") | (Fault::WithholdReserve, "the job") => 59,
        (Fault::WithholdReserve, "the task") => 79,
        (Fault::RelaunchAfterReboot, _) => 65,
        (Fault::IgnoreUsage, _) => 74,
        (Fault::ReclaimBeyondGuarantee, _) => 93,
        (Fault::IgnoreRefusedClaims, _) => 20,
        (Fault::IgnoreParentGuarantee, _) | (Fault::IgnoreStateQuota, "was admitted") => 39,
        (Fault::RepeatGangs, _) => 149,
        (Fault::ChargeWholeAgents, _) => 150,
        (Fault::KeepSurplus, _) => 223,
        (Fault::IgnoreParallel, _) => 705,
        _ => 0,
    }
}

/// Runs seeds with the fault until an oracle detects it.
pub fn hunt(mutant: Mutant, seeds: u64) -> Caught {
    faults::set(Some(mutant.fault));
    let mut first = None;
    for seed in (0..seeds).map(|offset| (likely_seed(mutant) + offset) % seeds) {
        let case = Case::of(seed);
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
