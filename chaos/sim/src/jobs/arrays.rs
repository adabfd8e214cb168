//! A workload in which the user cancels single tasks of an array, and runs them again. The array
//! may give up, and a chain of two jobs waits for it.

use caprock_jobs::spec::IndexSet;

use super::Request;
use super::user::small_job;
use crate::case::{Case, Planned};
use crate::rng::Rng;

/// The share of the seeds without other jobs or loans that have this workload.
const PERCENT: u64 = 50;
/// The name of the array.
pub const SWEEP: &str = "sweep";
/// None of the indexes is the position of its own run, and one is that of another run.
const INDEXES: [&str; 3] = ["1", "4", "7"];

pub fn plan_arrays(case: &mut Case, rng: &mut Rng) {
    if !case.job_requests.is_empty() || case.lends || !rng.chance(PERCENT) {
        return;
    }
    let set = |text: &str| IndexSet::parse(text).expect("the indexes are valid");
    let mut array = small_job(case, SWEEP, ["succeed", "fail", "serve"][rng.index(3)]);
    array.set_array(set(&INDEXES.join(",")));
    array.max_running = rng.below(3) as u32;
    let mut report = small_job(case, "report", "succeed");
    report.after.push(SWEEP.to_owned());
    let mut summary = small_job(case, "summary", "succeed");
    summary.after = vec!["report".to_owned(), SWEEP.to_owned()];
    let mut requests = Vec::new();
    for _ in 0..1 + rng.index(3) {
        let index = set(INDEXES[rng.index(INDEXES.len())]);
        requests.push(Request::CancelTasks(SWEEP.to_owned(), index.clone()));
        if rng.chance(70) {
            let indexes = rng.chance(70).then_some(index);
            requests.push(Request::Retry(SWEEP.to_owned(), indexes));
        }
    }
    requests.push(Request::Retry("report".to_owned(), None));
    array.values = ["0.10", "007", "no"].map(str::to_owned).into();
    array.max_failures = rng.below(3) as u32;
    let submission = Request::Submit(vec![array, report, summary]);
    let mut at = 0;
    for (number, what) in [submission].into_iter().chain(requests).enumerate() {
        at += rng.between(0, case.trouble / 8);
        case.job_requests.push(Planned { number, at, what });
    }
}
