//! A workload in which two teams share the cluster, and each member also sends requests that its
//! rights do not cover. The real rules of `caprock-access` decide about them.

use std::sync::Arc;

use caprock_access::{Common, Rights};
use caprock_job_runner::access::{Edit, Guarded, Judge, Rejection};
use caprock_job_runner::{Action, Jobs};
use caprock_jobs::spec::Service;
use caprock_jobs::{JobId, Spec};
use caprock_model::Millis;
use caprock_model::team::{self, Permissions, Team, Teams};
use caprock_registry::{Limits, Registry};

use super::Request;
use super::user::small_job;
use crate::case::{Case, Planned};
use crate::rng::Rng;
use crate::sizes::Sizing;

/// The share of the seeds without other jobs, loans or low limits that have this workload.
const PERCENT: u64 = 50;
/// The teams, each with its only member. A team has the role of its name.
pub const TEAMS: [(&str, &str); 2] = [("shop", "ann"), ("blog", "ben")];
const ADMINISTRATOR: &str = "ops";

/// A request that must be rejected.
#[derive(Debug, Clone, PartialEq)]
pub struct Trespass {
    member: &'static str,
    /// The qualified name of the job.
    job: String,
    deed: Deed,
}

#[derive(Debug, Clone, PartialEq)]
enum Deed {
    Cancel,
    Retry,
    Scale(u32),
    Submit(Box<Spec>),
}

pub fn plan_teams(case: &mut Case, rng: &mut Rng) {
    let is_free = case.job_requests.is_empty() && !case.lends;
    if !is_free || Sizing::of(case.seed) != Sizing::Default || !rng.chance(PERCENT) {
        return;
    }
    let job = |team: &str, name: &str, command| Spec {
        team: Some(team.to_owned()),
        role: Some(team.to_owned()),
        ..small_job(case, &format!("{team}-{name}"), command)
    };
    // The administrator gives the first team a service with a priority.
    let urgent = Spec {
        priority: 1,
        service: Some(Service::default()),
        ..job(TEAMS[0].0, "web", "serve 0")
    };
    let mut requests = vec![Request::Submit(vec![urgent.clone()])];
    let trespass = |member, spec: &Spec, deed| {
        let job = spec.qualified_name();
        Request::Trespass(Trespass { member, job, deed })
    };
    for number in 0..2 + rng.index(3) {
        let ((team, _), (_, stranger)) = (TEAMS[number % 2], TEAMS[1 - number % 2]);
        let command = ["succeed", "succeed", "fail"][rng.index(3)];
        let batch = job(team, &format!("batch{number}"), command);
        requests.push(Request::Submit(vec![batch.clone()]));
        let larger = Spec {
            count: 2,
            ..urgent.clone()
        };
        requests.push(match rng.below(6) {
            0 => trespass(stranger, &batch, Deed::Cancel),
            1 => trespass(stranger, &batch, Deed::Retry),
            2 => trespass(TEAMS[1].1, &urgent, Deed::Scale(0)),
            3 => trespass(
                TEAMS[rng.index(2)].1,
                &urgent,
                Deed::Submit(Box::new(larger)),
            ),
            _ => trespass(TEAMS[0].1, &urgent, Deed::Scale(2)),
        });
        if rng.chance(20) {
            requests.push(Request::Cancel(batch.qualified_name()));
        }
    }
    let mut at = 0;
    for (number, what) in requests.into_iter().enumerate() {
        at += rng.between(0, case.trouble / 8);
        case.job_requests.push(Planned { number, at, what });
    }
}

/// Lets a principal use the jobs. Without one, the cluster has no ACLs.
pub fn as_principal<T>(
    jobs: &mut Jobs,
    principal: Option<&str>,
    work: impl FnOnce(&mut Guarded<'_>) -> T,
) -> T {
    let judge = Judge {
        rights: &principal.map_or_else(Rights::default, |_| Rights::new(rules(), principal)),
        registry: &Registry::new(Limits::default()),
        root_submissions: true,
    };
    work(&mut Guarded::new(jobs, judge))
}

fn rules() -> Common {
    let mut teams = Teams::default();
    for (name, member) in TEAMS {
        let team = Team {
            name: name.to_owned(),
            roles: vec![name.to_owned()],
            users: vec!["user".to_owned()],
            members: [(member.to_owned(), Permissions::Submitter)].into(),
            ..Team::default()
        };
        teams.insert(&team.to_record());
    }
    let file =
        serde_json::json!({"role_bindings": [{"role": "admin", "principals": [ADMINISTRATOR]}]});
    let file: Common = serde_json::from_value(file).expect("the ACLs are valid");
    file.with_teams(Arc::new(teams))
}

impl Request {
    /// Returns the principal that sends the request, if it is about the job of a team.
    pub(super) fn sender(&self) -> Option<&'static str> {
        let team = match self {
            Self::Trespass(trespass) => return Some(trespass.member),
            Self::Move(_) => return Some(ADMINISTRATOR),
            Self::Submit(specs) if specs[0].priority > 0 => {
                return specs[0].team().map(|_| ADMINISTRATOR);
            }
            Self::Submit(specs) => specs[0].team(),
            Self::Cancel(name) => team::split(name).1,
            _ => None,
        };
        TEAMS.iter().find(|it| Some(it.0) == team).map(|it| it.1)
    }
}

impl Trespass {
    pub(super) fn apply(
        &self,
        jobs: &mut Guarded<'_>,
        now: Millis,
        edit: &Edit,
    ) -> Result<Vec<JobId>, Rejection> {
        let id = jobs.find_to_change(&self.job);
        Ok(match &self.deed {
            Deed::Cancel => vec![jobs.cancel(now, id?, true, &edit.precondition)?.id],
            Deed::Retry => id.and_then(|id| jobs.retry(id, None, edit).map(|_| vec![id]))?,
            Deed::Scale(count) => vec![jobs.act(now, id?, Action::Scale(*count), edit)?.id],
            Deed::Submit(spec) => jobs.submit(now, vec![Spec::clone(spec)], edit)?.ids,
        })
    }
}
