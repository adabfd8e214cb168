//! Compares a submitted batch script with the agents, as `sbatch` does.
//!
//! Slurm refuses a script that no node can run. Here, agents may join later, and most scripts name
//! the partitions of another cluster, so the submitter only gets a warning.

use caprock_jobs::Spec;
use caprock_jobs::spec::constraint::{self, Constraints, PARTITION};
use caprock_jobs::spec::slurm::PARTITION_VARIABLE;
use caprock_model::Resources;
use caprock_proto::mesos::v1::AgentInfo;

use crate::task;

/// Restricts a script to its partitions, if agents define them, and returns warnings. `agents`
/// lists each agent with all of its resources.
pub fn match_agents<'a, I>(spec: &mut Spec, agents: impl Fn() -> I) -> Vec<String>
where
    I: Iterator<Item = (&'a AgentInfo, &'a Resources)>,
{
    let mut warnings = Vec::new();
    if spec.slurm.is_none() {
        return warnings;
    }
    let is_overridden = Constraints::of(&spec.constraints).uses(PARTITION);
    if let Some(names) = spec.env.get(PARTITION_VARIABLE).filter(|_| !is_overridden) {
        let names = names.text();
        let wanted = [format!("{PARTITION} == {names}")];
        let constraints = Constraints::of(&wanted);
        if agents().any(|it| constraints.matches(it.0)) {
            spec.constraints.extend(wanted);
        } else {
            warnings.push(format!(
                "--partition has no effect, because no agent has the attribute \
                 '{PARTITION}:{names}'"
            ));
        }
    }
    let (constraints, demand) = (Constraints::of(&spec.constraints), task::demand(spec));
    let mut matching = agents().filter(|it| constraints.matches(it.0)).peekable();
    if matching.peek().is_none() {
        warnings.push(match spec.constraints.join("' and '").as_str() {
            "" => "there is no agent, so the script waits until one joins".to_owned(),
            all => format!("no agent matches '{all}', so the script waits until one does"),
        });
    } else if !matching.any(|it| it.1.counts().contains(&demand)) {
        warnings.push(format!(
            "no agent is large enough for {demand}, and a script runs on one agent: it waits \
             until a larger one joins, so cancel it and ask for less"
        ));
    }
    warnings
}

/// Returns the variable with the agent's first partition, for a script that names none.
pub(crate) fn default_partition(agent: &AgentInfo) -> Option<(&'static str, String)> {
    let name = constraint::values(agent, PARTITION).next()?;
    Some((PARTITION_VARIABLE, name.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_gets_a_defined_partition_and_a_warning_if_it_fits_no_agent() {
        let agents = [("partition:short", 2), ("partition:{long,gpu}", 8)].map(|(text, cpus)| {
            let info = AgentInfo {
                attributes: caprock_model::attribute::parse(text).unwrap(),
                ..AgentInfo::default()
            };
            let total = format!("cpus:{cpus};mem:4096;disk:4096");
            (info, Resources::parse(&total, "*").unwrap())
        });
        for (partition, cpus, constraint, warning) in [
            ("gpu", 8.0, "partition == gpu", ""),
            ("other,short", 1.0, "partition == other,short", ""),
            ("short", 4.0, "partition == short", "large enough"),
            ("other", 4.0, "", "no effect"),
        ] {
            let mut spec = Spec::new("fit", "true");
            spec.slurm.get_or_insert_default();
            spec.cpus = cpus;
            spec.env = [(PARTITION_VARIABLE.to_owned(), partition.to_owned().into())].into();
            // A definition that is submitted again stays the same.
            for _ in 0..2 {
                let all = || agents.iter().map(|it| (&it.0, &it.1));
                let found = match_agents(&mut spec, all).concat();
                assert_eq!(spec.constraints.concat(), constraint);
                assert_eq!(found.is_empty(), warning.is_empty(), "{found}");
                assert!(found.contains(warning), "{found}");
            }
        }
    }
}
