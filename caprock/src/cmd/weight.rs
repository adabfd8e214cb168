//! `caprock weight`: the weights of roles in fair sharing.

use std::process::ExitCode;

use caprock_proto::mesos::v1::WeightInfo;
use caprock_proto::mesos::v1::master::{Call, call};
use serde::Serialize;

use super::interaction::report;
use super::lookup;
use crate::block_on;
use crate::cli::operate::{WeightCommand, WeightFlags};
use crate::output::{self, Row};

#[derive(Serialize)]
struct WeightRow {
    role: String,
    weight: f64,
}

impl Row for WeightRow {
    const TITLES: &'static [&'static str] = &["ROLE", "WEIGHT"];

    fn cells(&self) -> Vec<String> {
        vec![self.role.clone(), output::number(self.weight)]
    }
}

pub fn run(flags: &WeightFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        WeightCommand::List(query) => {
            let operator = lookup::operator(&query.target);
            let response = block_on(operator.get(call::Type::GetWeights))??;
            let weights = response.get_weights.unwrap_or_default().weight_infos;
            let row = |info: WeightInfo| WeightRow {
                role: info.role.unwrap_or_default(),
                weight: info.weight,
            };
            let rows: Vec<WeightRow> = weights.into_iter().map(row).collect();
            output::print(query.output, &rows, "weights")?;
            Ok(ExitCode::SUCCESS)
        }
        WeightCommand::Set {
            role,
            weight,
            query,
        } => {
            let weight_infos = vec![WeightInfo {
                weight: *weight,
                role: Some(role.clone()),
            }];
            let call = Call {
                r#type: Some(call::Type::UpdateWeights.into()),
                update_weights: Some(call::UpdateWeights { weight_infos }),
                ..Call::default()
            };
            block_on(lookup::operator(&query.target).call(call))??;
            report(query.output, role, role, &format!("weight {weight}"))
        }
    }
}
