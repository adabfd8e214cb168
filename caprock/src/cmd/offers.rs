//! `caprock offer list`: the outstanding offers.

use std::process::ExitCode;

use caprock_client::Operator;
use caprock_proto::mesos::v1::Offer;
use caprock_proto::mesos::v1::master::call;
use serde::Serialize;

use crate::block_on;
use crate::cli::QueryFlags;
use crate::cmd::agents::summary;
use crate::output::{self, Row};

/// One offer in the output.
#[derive(Debug, Serialize)]
struct OfferRow {
    id: String,
    framework_id: String,
    framework_name: String,
    role: String,
    agent_id: String,
    hostname: String,
    resources: String,
}

impl Row for OfferRow {
    const TITLES: &'static [&'static str] = &["OFFER", "FRAMEWORK", "ROLE", "HOST", "RESOURCES"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.framework_name.clone(),
            self.role.clone(),
            self.hostname.clone(),
            self.resources.clone(),
        ]
    }
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = Operator::new(flags.target.masters.clone(), flags.target.timeout);
    let response = block_on(operator.get(call::Type::GetFrameworks))??;
    let frameworks = response.get_frameworks.unwrap_or_default().frameworks;
    let rows: Vec<_> = frameworks
        .iter()
        .flat_map(|framework| {
            let name = &framework.framework_info.name;
            framework.offers.iter().map(move |offer| row(name, offer))
        })
        .collect();
    output::print(flags.output, &rows, "offers")?;
    Ok(ExitCode::SUCCESS)
}

fn row(framework_name: &str, offer: &Offer) -> OfferRow {
    let allocation = offer.allocation_info.as_ref();
    let role = allocation.and_then(|allocation| allocation.role.clone());
    OfferRow {
        id: offer.id.value.clone(),
        framework_id: offer.framework_id.value.clone(),
        framework_name: framework_name.to_owned(),
        role: role.unwrap_or_default(),
        agent_id: offer.agent_id.value.clone(),
        hostname: offer.hostname.clone(),
        resources: summary(&offer.resources),
    }
}
