//! Minimizes a failure by removing faults, operations, frameworks, agents and time while the same
//! property is still violated.

use crate::case::{Case, Cut};
use crate::oracle::Violation;
use crate::run::run_case;

/// The minimized case and its violation.
#[derive(Debug, Clone)]
pub struct Shrunk {
    pub cut: Cut,
    pub violation: Violation,
    /// The number of runs that it took.
    pub runs: usize,
}

/// The search for a smaller case.
struct Search {
    seed: u64,
    best: Cut,
    violation: Violation,
    runs: usize,
    limit: usize,
}

/// Shrinks a seed in at most `limit` runs. Returns `None` if the seed does not fail.
pub fn shrink(seed: u64, limit: usize) -> Option<Shrunk> {
    let whole = Case::of(seed);
    let violation = run_case(whole.clone()).err()?;
    let best = Cut {
        faults: Some(whole.faults.iter().map(|one| one.number).collect()),
        operations: Some(whole.operations.iter().map(|one| one.number).collect()),
        job_requests: Some(whole.job_requests.iter().map(|one| one.number).collect()),
        frameworks: Some(whole.frameworks.clone()),
        agents: Some(whole.agents),
        trouble: Some(whole.trouble),
    };
    let mut search = Search {
        seed,
        best,
        violation,
        runs: 1,
        limit,
    };
    loop {
        let before = search.best.clone();
        search.shorten();
        search.thin(|cut| &mut cut.faults);
        search.thin(|cut| &mut cut.operations);
        search.thin(|cut| &mut cut.job_requests);
        search.thin(|cut| &mut cut.frameworks);
        search.fewer_agents();
        if search.best == before || search.runs >= search.limit {
            break;
        }
    }
    Some(Shrunk {
        cut: search.best,
        violation: search.violation,
        runs: search.runs,
    })
}

impl Search {
    /// Keeps the cut if it still violates the same property.
    fn try_cut(&mut self, cut: Cut) -> bool {
        if cut == self.best || self.runs >= self.limit {
            return false;
        }
        self.runs += 1;
        match run_case(Case::of(self.seed).cut(&cut)) {
            Err(violation) if violation.property == self.violation.property => {
                self.best = cut;
                self.violation = violation;
                true
            }
            _ => false,
        }
    }

    /// Shortens the fault phase, which need not extend past the violation.
    fn shorten(&mut self) {
        let Some(trouble) = self.best.trouble else {
            return;
        };
        let mut candidates = vec![self.violation.at + 1];
        candidates.extend([trouble / 4, trouble / 2, trouble * 3 / 4]);
        candidates.retain(|shorter| *shorter < trouble);
        candidates.sort_unstable();
        for shorter in candidates {
            let cut = Cut {
                trouble: Some(shorter),
                ..self.best.clone()
            };
            if self.try_cut(cut) {
                return;
            }
        }
    }

    /// Removes parts of a list: all of it, then halves, quarters, and finally single items.
    fn thin(&mut self, list: impl Fn(&mut Cut) -> &mut Option<Vec<usize>>) {
        let length = list(&mut self.best).as_ref().map_or(0, Vec::len);
        let mut size = length;
        while size > 0 {
            let mut at = 0;
            loop {
                let mut cut = self.best.clone();
                let Some(numbers) = list(&mut cut).as_mut() else {
                    return;
                };
                if at >= numbers.len() {
                    break;
                }
                let end = (at + size).min(numbers.len());
                numbers.drain(at..end);
                if !self.try_cut(cut) {
                    at += size;
                }
            }
            size /= 2;
        }
    }

    fn fewer_agents(&mut self) {
        while let Some(agents) = self.best.agents.filter(|agents| *agents > 1) {
            let cut = Cut {
                agents: Some(agents - 1),
                ..self.best.clone()
            };
            if !self.try_cut(cut) {
                return;
            }
        }
    }
}
