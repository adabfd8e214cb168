//! `caprock role list`: lists the roles with their weights.

use std::process::ExitCode;

use caprock_client::Operator;
use caprock_proto::mesos::v1::Role;
use caprock_proto::mesos::v1::master::call;
use serde::Serialize;

use crate::block_on;
use crate::cli::QueryFlags;
use crate::cmd::agents::summary;
use crate::output::{self, Row, number};

/// One role in the output.
#[derive(Debug, Serialize)]
struct RoleRow {
    role: String,
    weight: f64,
    frameworks: usize,
    resources: String,
}

impl Row for RoleRow {
    const TITLES: &'static [&'static str] =
        &["ROLE", "WEIGHT", "FRAMEWORKS", "OFFERED AND ALLOCATED"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.role.clone(),
            number(self.weight),
            self.frameworks.to_string(),
            self.resources.clone(),
        ]
    }
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = Operator::new(flags.target.masters.clone(), flags.target.timeout);
    let response = block_on(operator.get(call::Type::GetRoles))??;
    let roles = response.get_roles.unwrap_or_default().roles;
    let row = |role: &Role| RoleRow {
        role: role.name.clone(),
        weight: role.weight,
        frameworks: role.frameworks.len(),
        resources: summary(&role.resources),
    };
    let rows: Vec<_> = roles.iter().map(row).collect();
    output::print(flags.output, &rows, "roles")?;
    Ok(ExitCode::SUCCESS)
}
