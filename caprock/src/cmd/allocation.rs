//! `caprock usage --now`: which jobs and frameworks have the cluster's resources. The commands for
//! teams show their part of it.

use std::process::ExitCode;

use anyhow::Context;
use caprock_client::Operator;
use caprock_master_api::responses::allocation::{
    Allocation, Amounts, Holder, KeptResources, RoleQuota,
};
use caprock_model::team::DEFAULT;
use serde::Serialize;

use super::lookup;
use crate::cli::Target;
use crate::output::{self, Format, Row, number};
use crate::teams::Selection;

pub async fn fetch(operator: &Operator, path: &str) -> anyhow::Result<Allocation> {
    let body = operator.get_path(path).await?;
    serde_json::from_slice(&body).context("cannot parse the allocation")
}

#[derive(Serialize)]
enum HolderRow<'a> {
    Holder(&'a Holder),
    Sum(&'static str, Amounts),
}

impl Row for HolderRow<'_> {
    const TITLES: &'static [&'static str] = &[
        "NAME",
        "TEAM",
        "USER",
        "TASKS",
        "CPUS",
        "MEMORY (MB)",
        "DISK (MB)",
        "GPUS",
    ];

    fn cells(&self) -> Vec<String> {
        let (names, amounts) = match self {
            Self::Holder(holder) => {
                let name = match holder.job {
                    Some(id) => format!("{} (job {id})", holder.name),
                    None => format!("{} (framework)", holder.name),
                };
                let user = holder.principal.as_ref().unwrap_or(&holder.user).clone();
                let team = holder.team.as_deref().unwrap_or(DEFAULT).to_owned();
                (
                    [name, team, user, holder.tasks.to_string()],
                    holder.allocated,
                )
            }
            Self::Sum(name, amounts) => ([*name, "", "", ""].map(str::to_owned), *amounts),
        };
        let numbers = named(amounts).map(|(_, amount)| number(amount));
        names.into_iter().chain(numbers).collect()
    }
}

impl Row for KeptResources {
    const TITLES: &'static [&'static str] = &[
        "KEPT FOR",
        "TEAM",
        "INSTANCE",
        "AGENT",
        "CPUS",
        "MEMORY (MB)",
        "DISK (MB)",
        "GPUS",
    ];

    fn cells(&self) -> Vec<String> {
        let names = [
            format!("{} (job {})", self.name, self.job),
            self.team.as_deref().unwrap_or(DEFAULT).to_owned(),
            self.index.to_string(),
            self.hostname.as_deref().unwrap_or("(removed)").to_owned(),
        ];
        let numbers = named(self.amounts).map(|(_, amount)| number(amount));
        names.into_iter().chain(numbers).collect()
    }
}

pub async fn show(target: &Target, format: Format) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(target);
    let path = Selection::if_named(&operator).await?.add_to("/allocation");
    let allocation = fetch(&operator, &path).await?;
    if format == Format::Json {
        return output::print_one(&allocation).map(|()| ExitCode::SUCCESS);
    }
    let mut rows: Vec<_> = allocation.holders.iter().map(HolderRow::Holder).collect();
    if allocation.hidden != Amounts::default() {
        rows.push(HolderRow::Sum("(work of others)", allocation.hidden));
    }
    rows.push(HolderRow::Sum("(unallocated)", allocation.unallocated));
    rows.push(HolderRow::Sum("(total)", allocation.total));
    output::print(Format::Table, &rows, "resources")?;
    if !allocation.kept.is_empty() {
        output::write_out(b"\n")?;
        output::print(Format::Table, &allocation.kept, "kept resources")?;
        eprintln!(
            "\nInstances keep these resources while they are down or being replaced. They count \
             towards\nquotas, and no other job can start on them."
        );
    }
    if allocation.kept_by_others != Amounts::default() {
        eprintln!(
            "\nThe services of others keep these resources for their instances, so they are not \
             free: {}",
            describe(allocation.kept_by_others)
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn named(amounts: Amounts) -> [(&'static str, f64); 4] {
    [
        ("cpus", amounts.cpus),
        ("mem", amounts.mem),
        ("disk", amounts.disk),
        ("gpus", amounts.gpus),
    ]
}

/// Formats amounts like `cpus 4, mem 1024`. The result is empty if all are zero.
pub fn describe(amounts: Amounts) -> String {
    let some = named(amounts).into_iter().filter(|(_, it)| *it > 0.0);
    let parts = some.map(|(name, amount)| format!("{name} {}", number(amount)));
    Vec::from_iter(parts).join(", ")
}

/// Formats a quota like `cpus 3 of 16, gpus 0 of 8 (2 guaranteed)`.
pub fn describe_quota(quota: &RoleQuota) -> String {
    let mut names: Vec<&String> = quota.limits.keys().chain(quota.guarantees.keys()).collect();
    names.sort();
    names.dedup();
    let parts = names.into_iter().map(|name| {
        let consumed = number(quota.consumed.get(name).copied().unwrap_or_default());
        let limit = quota.limits.get(name);
        let limit = limit.map(|it| format!(" of {}", number(*it)));
        let guarantee = quota.guarantees.get(name);
        let guarantee = guarantee.map(|it| format!(" ({} guaranteed)", number(*it)));
        let bounds: String = limit.into_iter().chain(guarantee).collect();
        format!("{name} {consumed}{bounds}")
    });
    Vec::from_iter(parts).join(", ")
}
