//! `caprock cluster simulate`: simulates an allocation on the live cluster's state or on a
//! snapshot.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use caprock_client::Operator;
use caprock_explain::simulate::{ShareLine, Start};
use caprock_explain::{Simulation, simulate};
use caprock_master::offline::{self, SnapshotFile};
use serde::Serialize;

use super::explain::amounts;
use super::resource_names::{meant_by, names_in};
use crate::block_on;
use crate::cli::SimulateFlags;
use crate::output::{self, Format, Row};

/// A line of the table.
#[derive(Debug, Serialize)]
struct Share(ShareLine);

impl Row for Share {
    const TITLES: &'static [&'static str] = &[
        "ROLE",
        "FRAMEWORK",
        "HAS",
        "AGENTS",
        "OFFERED",
        "AGENTS AFTER",
        "OFFERED AFTER",
        "WHY",
    ];

    fn cells(&self) -> Vec<String> {
        let line = &self.0;
        let main = line.refused_after.iter().max_by_key(|reason| reason.agents);
        vec![
            line.role.clone(),
            line.name.clone(),
            amounts(&line.allocated),
            line.agents.to_string(),
            amounts(&line.offered),
            line.agents_after.to_string(),
            amounts(&line.offered_after),
            main.map(|reason| reason.text.clone()).unwrap_or_default(),
        ]
    }
}

pub fn run(flags: &SimulateFlags) -> anyhow::Result<ExitCode> {
    flags.sets.iter().for_each(|set| warn_about_names(set));
    let simulation = match &flags.state {
        Some(file) => on_file(flags, file)?,
        None => on_cluster(flags)?,
    };
    match flags.query.output {
        Format::Json => output::print_one(&simulation)?,
        Format::Table => {
            let (left, left_after) = (amounts(&simulation.left), amounts(&simulation.left_after));
            let rows: Vec<_> = simulation.shares.into_iter().map(Share).collect();
            output::print(Format::Table, &rows, "frameworks that want offers")?;
            println!("\nUnallocated: {left}; after the changes: {left_after}.");
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn warn_about_names(set: &str) {
    let (key, value) = set.split_once('=').unwrap_or_default();
    let names: Vec<&str> = match key.split('.').next() {
        Some("quota" | "guarantee" | "limit") => key.rsplit('.').take(1).collect(),
        _ => value.split(['*', '|']).flat_map(names_in).collect(),
    };
    for name in names {
        if let Some(meant) = meant_by(name.trim()) {
            eprintln!("warning: '{name}' is a custom resource: did you mean '{meant}'?");
        }
    }
}

fn on_file(flags: &SimulateFlags, path: &Path) -> anyhow::Result<Simulation> {
    let file = SnapshotFile::read(path)?;
    let cluster = offline::cluster_view(&file)
        .with_context(|| format!("cannot load the snapshot {}", path.display()))?;
    let start = Start {
        keep_offers: flags.keep_offers,
        forget_refusals: flags.forget_refusals,
    };
    Ok(simulate(&cluster, &flags.sets, start)?)
}

fn on_cluster(flags: &SimulateFlags) -> anyhow::Result<Simulation> {
    let target = &flags.query.target;
    let operator = Operator::new(target.masters.clone(), target.timeout);
    let wanted = serde_json::json!({
        "set": flags.sets,
        "keep_offers": flags.keep_offers,
        "forget_refusals": flags.forget_refusals,
    });
    let body = block_on(operator.post_path("/simulate", wanted.to_string()))??;
    serde_json::from_slice(&body)
        .context("cannot parse the master's response; it may run a different version")
}
