//! Compares a submitted batch script with the agents, as `sbatch` does.
//!
//! Slurm refuses a script that no node can run. Here, agents may join later, so the submitter only
//! gets a warning. An unknown partition is refused, because the script would run elsewhere.

use std::collections::BTreeSet;

use caprock_jobs::spec::constraint::{self, Constraints, PARTITION};
use caprock_jobs::spec::slurm::PARTITION_VARIABLE;
use caprock_jobs::{Problem, Spec};
use caprock_model::Resources;
use caprock_proto::mesos::v1::AgentInfo;

use crate::task;

/// The maximum number of partitions that an error lists.
const PARTITIONS_SHOWN: usize = 20;

/// Restricts a script to its partitions, if agents define them, and returns warnings. `agents`
/// lists each agent with all of its resources.
///
/// # Errors
/// Agents define partitions, but none of the script's.
pub fn match_agents<'a, I>(spec: &mut Spec, agents: impl Fn() -> I) -> Result<Vec<String>, Problem>
where
    I: Iterator<Item = (&'a AgentInfo, &'a Resources)>,
{
    let mut warnings = Vec::new();
    if spec.slurm.is_none() {
        return Ok(warnings);
    }
    let is_overridden = Constraints::of(&spec.constraints).uses(PARTITION);
    if let Some(names) = spec.env.get(PARTITION_VARIABLE).filter(|_| !is_overridden) {
        let names = names.text();
        let wanted = [format!("{PARTITION} == {names}")];
        let constraints = Constraints::of(&wanted);
        if agents().any(|it| constraints.matches(it.0)) {
            spec.constraints.extend(wanted);
        } else {
            let defined = agents().flat_map(|it| constraint::values(it.0, PARTITION));
            let defined = BTreeSet::from_iter(defined);
            if !defined.is_empty() {
                let shown = Vec::from_iter(defined.into_iter().take(PARTITIONS_SHOWN)).join(", ");
                let text = format!(
                    "no agent is in the partition '{names}': use one of {shown}, or pass \
                     --constraint '{PARTITION} == {names}' to wait for such an agent"
                );
                let field = "slurm";
                return Err(Problem { field, text });
            }
            warnings.push(format!(
                "--partition has no effect, because no agent has the attribute '{PARTITION}'"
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
    Ok(warnings)
}

/// Returns the variable with the agent's first partition, for a script that names none.
pub(crate) fn default_partition(agent: &AgentInfo) -> Option<(&'static str, String)> {
    let name = constraint::values(agent, PARTITION).next()?;
    Some((PARTITION_VARIABLE, name.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Matches a script with agents that have these attributes and numbers of CPUs.
    fn matched(spec: &mut Spec, agents: &[(&str, u32)]) -> Result<String, Problem> {
        let agents = Vec::from_iter(agents.iter().map(|(text, cpus)| {
            let info = AgentInfo {
                attributes: caprock_model::attribute::parse(text).unwrap(),
                ..AgentInfo::default()
            };
            let total = format!("cpus:{cpus};mem:4096;disk:4096");
            (info, Resources::parse(&total, "*").unwrap())
        }));
        let all = || agents.iter().map(|it| (&it.0, &it.1));
        match_agents(spec, all).map(|it| it.concat())
    }

    fn script(partition: &str, cpus: f64) -> Spec {
        let mut spec = Spec::new("fit", "true");
        spec.slurm.get_or_insert_default();
        spec.cpus = cpus;
        spec.env = [(PARTITION_VARIABLE.to_owned(), partition.to_owned().into())].into();
        spec
    }

    const AGENTS: [(&str, u32); 2] = [("partition:short", 2), ("partition:{long,gpu}", 8)];

    #[test]
    fn script_gets_a_defined_partition_and_a_warning_if_it_fits_no_agent() {
        for (partition, cpus, constraint, warning) in [
            ("gpu", 8.0, "partition == gpu", ""),
            ("other,short", 1.0, "partition == other,short", ""),
            ("short", 4.0, "partition == short", "large enough"),
        ] {
            let mut spec = script(partition, cpus);
            // A definition that is submitted again stays the same.
            for _ in 0..2 {
                let found = matched(&mut spec, &AGENTS).unwrap();
                assert_eq!(spec.constraints.concat(), constraint);
                assert_eq!(found.is_empty(), warning.is_empty(), "{found}");
                assert!(found.contains(warning), "{found}");
            }
        }
    }

    #[test]
    fn unknown_partition_is_refused_if_agents_define_any() {
        let mut spec = script("bigmem", 1.0);
        let problem = matched(&mut spec, &AGENTS).unwrap_err();
        assert!(problem.text.contains("gpu, long, short"), "{problem}");
        let warning = matched(&mut spec, &[("rack:a", 2)]).unwrap();
        assert!(warning.contains("no effect") && spec.constraints.is_empty());
        spec.constraints.push("partition == bigmem".to_owned());
        let warning = matched(&mut spec, &AGENTS).unwrap();
        assert!(warning.contains("waits until"), "{warning}");
    }
}
