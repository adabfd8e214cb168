//! The signal that announces the time limit of a task. Its agent sends it.

use caprock_jobs::spec::{Spec, signal_name, slurm};
use caprock_model::DurationMs;

/// Only the programs that `srun` starts have this variable.
const STEP: &str = "SLURM_STEP_ID";

pub(crate) struct Warning {
    pub signal: &'static str,
    /// The time between the warning and the limit.
    pub before: DurationMs,
    /// The variable that marks the processes that get the signal instead of the main program.
    pub mark: Option<&'static str>,
}

impl Warning {
    /// Returns the warning of `warn_before`, or else that of `#SBATCH --signal`.
    pub fn of(spec: &Spec) -> Option<Self> {
        let limit = spec.time_limit?.0;
        // Submitted signals are valid.
        let (signal, before, is_for_steps) = match spec.warn_before {
            Some(before) => {
                let signal = spec.warn_signal.as_deref().unwrap_or("SIGUSR1");
                (signal_name(signal).ok()?, before.0, false)
            }
            None => {
                let it = slurm::Warning::parse(spec.slurm.as_ref()?.signal.as_deref()?).ok()?;
                let before = DurationMs::from_secs(it.seconds_before.max(1).into());
                (it.signal, before, !it.is_for_script)
            }
        };
        // A program that is warned at its start has no handler yet. That happens with Slurm's
        // default of a minute, or if the team's maximum has shortened the limit of a scheduled run.
        let before = if before < limit {
            before
        } else {
            DurationMs(limit.0 / 2)
        };
        Some(Self {
            signal,
            before,
            mark: is_for_steps.then_some(STEP),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use caprock_jobs::spec::Span;

    #[test]
    fn both_ways_to_ask_for_a_warning_reach_the_agent() {
        for (warn_before, directive, expected) in [
            (None, "B:USR2@30", ("USR2", 30, false)),
            (None, "XCPU", ("XCPU", 60, true)),
            (None, "B:TERM@600", ("TERM", 50, false)),
            (Some(5), "XCPU", ("SIGUSR1", 5, false)),
        ] {
            let mut spec = Spec::new("fit", "true");
            (spec.time_limit, spec.warn_before) =
                (Some(Span::secs(100)), warn_before.map(Span::secs));
            spec.slurm.get_or_insert_default().signal = Some(directive.to_owned());
            let warning = Warning::of(&spec).unwrap();
            let found = (
                warning.signal,
                warning.before.0 / 1000,
                warning.mark.is_some(),
            );
            assert_eq!(found, expected, "{directive}");
        }
    }
}
