//! `caprock quota`: the guarantees and limits of roles.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use caprock_client::{ClientError, Operator};
use caprock_explain::answer::Amounts;
use caprock_model::Quantities;
use caprock_model::role::is_within;
use caprock_model::team::DEFAULT;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::value::Scalar;
use serde::Serialize;

use super::explain::amounts;
use super::{lookup, resource_names};
use crate::block_on;
use crate::cli::{QueryFlags, QuotaCommand, QuotaFlags};
use crate::output::{self, Format, Row};
use crate::teams::Listing;

/// The quota of one role.
#[derive(Debug, Serialize)]
struct QuotaRow {
    role: String,
    guarantees: Amounts,
    limits: Amounts,
}

impl Row for QuotaRow {
    const TITLES: &'static [&'static str] = &["ROLE", "GUARANTEED", "LIMITED TO"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.role.clone(),
            amounts(&self.guarantees),
            amounts(&self.limits),
        ]
    }
}

pub fn run(flags: &QuotaFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        QuotaCommand::List(query) => list(query),
        QuotaCommand::Set {
            role,
            guarantees,
            limits,
            force,
            query,
        } => {
            let config = QuotaConfig {
                role: role.clone(),
                guarantees: scalars(guarantees)?,
                limits: scalars(limits)?,
            };
            check_names(query, &config, *force)?;
            if block_on(is_unknown_role(&lookup::operator(&query.target), role))?? {
                eprintln!(
                    "warning: no team has the role '{}', and nothing uses it yet: check the name \
                     with 'caprock team list'",
                    output::visible(role)
                );
            }
            update(query, config, *force)
        }
        QuotaCommand::Remove { role, query } => {
            let config = QuotaConfig {
                role: role.clone(),
                ..QuotaConfig::default()
            };
            update(query, config, true)
        }
    }
}

/// Returns whether the cluster has teams, and the role is neither theirs nor in use.
async fn is_unknown_role(operator: &Operator, role: &str) -> anyhow::Result<bool> {
    let teams = match Listing::fetch(operator).await {
        Ok(listing) if listing.sees_all_roles => listing.teams,
        Err(error) if error.downcast_ref().is_some_and(ClientError::is_retryable) => {
            return Err(error);
        }
        // A caller may set quotas without the permission to list teams or roles.
        _ => return Ok(false),
    };
    let mut owned = teams.iter().flat_map(|team| &team.roles);
    let is_owned = owned.any(|it| is_within(it, role) || is_within(role, it));
    if is_owned || teams.iter().all(|team| team.name == DEFAULT) {
        return Ok(false);
    }
    let response = operator.get(call::Type::GetRoles).await;
    Ok(response.is_ok_and(|response| {
        let known = response.get_roles.unwrap_or_default().roles;
        !known.iter().any(|it| is_within(&it.name, role))
    }))
}

/// Rejects a misspelled resource, and warns about a custom one that no agent has yet.
fn check_names(query: &QueryFlags, config: &QuotaConfig, force: bool) -> anyhow::Result<()> {
    let names = config.guarantees.keys().chain(config.limits.keys());
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    if resource_names::unknown(names.iter().copied(), &[]).is_empty() {
        return Ok(());
    }
    let agents = block_on(lookup::agents(&lookup::operator(&query.target)))??;
    let unknown = resource_names::unknown(names.into_iter(), &agents);
    let problems: Vec<String> = unknown.iter().map(ToString::to_string).collect();
    if !force && unknown.iter().any(|it| it.meant.is_some()) {
        bail!(
            "the quota was not set, because it would limit nothing (--force sets it anyway): {}",
            problems.join(" Also, ")
        );
    }
    for problem in problems {
        eprintln!("warning: {}", output::visible(&problem));
    }
    Ok(())
}

fn list(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = Operator::new(flags.target.masters.clone(), flags.target.timeout);
    let response = block_on(operator.get(call::Type::GetQuota))??;
    let status = response.get_quota.unwrap_or_default().status;
    let rows: Vec<_> = status.configs.iter().map(row).collect();
    output::print(flags.output, &rows, "quota")?;
    Ok(ExitCode::SUCCESS)
}

fn row(config: &QuotaConfig) -> QuotaRow {
    let numbers = |map: &BTreeMap<String, Scalar>| -> Amounts {
        map.iter()
            .map(|(name, amount)| (name.clone(), amount.value))
            .collect()
    };
    QuotaRow {
        role: config.role.clone(),
        guarantees: numbers(&config.guarantees),
        limits: numbers(&config.limits),
    }
}

/// Converts `cpus:10;mem:4096` to the API's form. Zeros are kept, because zero is a valid limit.
fn scalars(text: &str) -> anyhow::Result<BTreeMap<String, Scalar>> {
    let quantities = Quantities::parse(text).map_err(|error| {
        anyhow!("{error}. Write it such as 'cpus:0.5;mem:4GB', with the quotes")
    })?;
    let pairs = text.split(';').filter_map(|part| part.split_once(':'));
    let named = pairs.map(|(name, _)| {
        let value = quantities.get(name.trim()).to_f64();
        (name.trim().to_owned(), Scalar { value })
    });
    Ok(named.collect())
}

fn update(query: &QueryFlags, config: QuotaConfig, force: bool) -> anyhow::Result<ExitCode> {
    let (target, updated) = (&query.target, row(&config));
    let operator = Operator::new(target.masters.clone(), target.timeout);
    let call = Call {
        r#type: Some(call::Type::UpdateQuota as i32),
        update_quota: Some(call::UpdateQuota {
            force: Some(force),
            quota_configs: vec![config],
        }),
        ..Call::default()
    };
    block_on(operator.call(call))??;
    if query.output == Format::Json {
        output::print_one(&updated)?;
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_limit_is_kept() {
        let limits = scalars("cpus:0; mem:64.5;").unwrap();
        let limits: Vec<_> = limits
            .iter()
            .map(|(name, of)| (&**name, of.value))
            .collect();
        assert_eq!(limits, [("cpus", 0.0), ("mem", 64.5)]);
        assert!(scalars("cpus").is_err());
    }
}
