//! `caprock quota`: the guarantees and limits of roles.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{anyhow, bail, ensure};
use caprock_client::{ClientError, Operator};
use caprock_explain::answer::Amounts;
use caprock_model::Quantities;
use caprock_model::role::is_within;
use caprock_model::team::DEFAULT;
use caprock_proto::mesos::v1::master::call::update_quota::Mask;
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

/// The amounts that a flag names. `None` removes one.
type Changes = BTreeMap<String, Option<f64>>;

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
            let (guarantees, limits) = (changes(guarantees)?, changes(limits)?);
            ensure!(
                !guarantees.is_empty() || !limits.is_empty(),
                "nothing to change: name resources with --limits or --guarantees, or run 'caprock \
                 quota remove'"
            );
            check_names(query, [&guarantees, &limits], *force)?;
            if block_on(is_unknown_role(&lookup::operator(&query.target), role))?? {
                eprintln!(
                    "warning: no team has the role '{}', and nothing uses it yet: check the name \
                     with 'caprock team list'",
                    output::visible(role)
                );
            }
            set(query, role, [&guarantees, &limits], *force)
        }
        QuotaCommand::Remove { role, query } => {
            let config = QuotaConfig {
                role: role.clone(),
                ..QuotaConfig::default()
            };
            let removed = row(&config);
            block_on(update(&lookup::operator(&query.target), config, None, true))??;
            if query.output == Format::Json {
                output::print_one(&removed)?;
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn set(
    query: &QueryFlags,
    role: &str,
    [guarantees, limits]: [&Changes; 2],
    force: bool,
) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let find = |all: Vec<QuotaConfig>| all.into_iter().find(|it| it.role == role);
    let updated = block_on(Box::pin(async {
        let mut config = find(fetch(&operator).await?).unwrap_or_default();
        role.clone_into(&mut config.role);
        apply(guarantees, &mut config.guarantees);
        apply(limits, &mut config.limits);
        // The mask protects what another client has just changed, and what the ACLs hide.
        let mask = Mask {
            guarantees: guarantees.keys().cloned().collect(),
            limits: limits.keys().cloned().collect(),
        };
        update(&operator, config.clone(), Some(mask), force).await?;
        let stored = find(fetch(&operator).await?);
        if stored.is_none() && !(config.guarantees.is_empty() && config.limits.is_empty()) {
            eprintln!("note: you may not read this quota, so it may have more than your change");
        }
        anyhow::Ok(row(&stored.unwrap_or(config)))
    }))??;
    match query.output {
        Format::Json => output::print_one(&updated)?,
        Format::Table => output::print(Format::Table, &[updated], "quota")?,
    }
    Ok(ExitCode::SUCCESS)
}

fn apply(changes: &Changes, amounts: &mut BTreeMap<String, Scalar>) {
    for (name, value) in changes {
        match *value {
            Some(value) => amounts.insert(name.clone(), Scalar { value }),
            None => amounts.remove(name),
        };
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
fn check_names(query: &QueryFlags, changes: [&Changes; 2], force: bool) -> anyhow::Result<()> {
    let given = changes.into_iter().flatten().filter(|(_, it)| it.is_some());
    let names: BTreeSet<&str> = given.map(|(name, _)| name.as_str()).collect();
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

async fn fetch(operator: &Operator) -> anyhow::Result<Vec<QuotaConfig>> {
    let response = operator.get(call::Type::GetQuota).await?;
    Ok(response.get_quota.unwrap_or_default().status.configs)
}

fn list(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let configs = block_on(fetch(&lookup::operator(&flags.target)))??;
    let rows: Vec<_> = configs.iter().map(row).collect();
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

/// Parses `cpus:10;mem:none`. Zeros are kept, because zero is a valid limit.
fn changes(text: &str) -> anyhow::Result<Changes> {
    let mut changes = Changes::new();
    for part in text.split(';').filter(|it| !it.trim().is_empty()) {
        let (name, amount) = part.split_once(':').unwrap_or((part, ""));
        let value = if amount.trim() == "none" {
            None
        } else {
            let quantities = Quantities::parse(part).map_err(|error| {
                anyhow!("{error}. Write it such as 'cpus:0.5;mem:4GB', with the quotes")
            })?;
            Some(quantities.get(name.trim()).to_f64())
        };
        let earlier = changes.insert(name.trim().to_owned(), value);
        ensure!(earlier.is_none(), "'{}' is named twice", name.trim());
    }
    Ok(changes)
}

async fn update(
    operator: &Operator,
    config: QuotaConfig,
    mask: Option<Mask>,
    force: bool,
) -> anyhow::Result<()> {
    let call = Call {
        r#type: Some(call::Type::UpdateQuota as i32),
        update_quota: Some(call::UpdateQuota {
            force: Some(force),
            quota_configs: vec![config],
            mask,
        }),
        ..Call::default()
    };
    operator.call(call).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_limit_is_kept_and_none_removes_one() {
        let limits = changes("cpus:0; mem:64.5;gpus: none;").unwrap();
        let limits = Vec::from_iter(limits.iter().map(|(name, it)| (&**name, *it)));
        let expected = [("cpus", Some(0.0)), ("gpus", None), ("mem", Some(64.5))];
        assert_eq!(limits, expected);
        assert!(changes("cpus").is_err() && changes("cpus:1;cpus:none").is_err());
    }
}
