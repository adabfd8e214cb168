//! After the last fault, the cluster becomes idle in time.

use super::Finding;
use crate::history::{Fact, Record, What};

const PROMISE: &str = "the cluster becomes idle after the last fault";

pub fn check(records: &[Record]) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let What::Final { fact } = &record.what else {
            continue;
        };
        let (ok, detail) = match fact {
            Fact::Settled { ok, detail } | Fact::Client { ok, detail, .. } => (*ok, detail),
            _ => continue,
        };
        checked += 1;
        if !ok {
            violations.push(format!("{}: {detail}", record.by));
        }
    }
    if checked == 0 {
        violations.push("the run did not finish".to_owned());
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    #[test]
    fn run_that_never_settles_is_detected() {
        assert_eq!(check(&[]).count, 1);
        for ok in [true, false] {
            let mut history = History::default();
            let detail = String::new();
            history.fact(1, "run", Fact::Settled { ok, detail });
            assert_eq!(check(&history.done()).count, usize::from(!ok));
        }
    }
}
