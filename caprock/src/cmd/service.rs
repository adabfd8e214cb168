//! `caprock service`: lists, shows and resolves services.

use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use caprock_client::{ClientError, Operator};
use caprock_discovery::view::{Instance, Port, Service, Services, Summary};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::block_on;
use crate::cli::{QueryFlags, ServiceCommand, ServiceFlags};
use crate::output::{self, Format, Row};

pub fn run(flags: &ServiceFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        ServiceCommand::List(query) => {
            let Services { services } = get("/services", query)?;
            let rows: Vec<_> = services.into_iter().map(ServiceRow).collect();
            output::print(query.output, &rows, "services")?;
        }
        ServiceCommand::Show { name, query } => {
            let Service { instances, .. } = get(&path(name, "all")?, query)?;
            let rows: Vec<_> = instances.into_iter().map(InstanceRow).collect();
            output::print(query.output, &rows, "instances")?;
        }
        ServiceCommand::Resolve { name, port, query } => resolve(name, port.as_deref(), query)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn resolve(name: &str, port: Option<&str>, query: &QueryFlags) -> anyhow::Result<()> {
    let Service { instances, .. } = get(&path(name, "format=json")?, query)?;
    let advice = format!("see 'caprock service show {name}'");
    ensure!(
        !instances.is_empty(),
        "service '{name}' has no healthy instance: {advice}"
    );
    let endpoints = instances.iter().filter_map(|it| it.endpoint(port));
    let endpoints: Vec<String> = endpoints.collect();
    ensure!(
        !endpoints.is_empty(),
        "service '{name}' has no port named '{}': {advice}",
        port.unwrap_or_default()
    );
    match query.output {
        Format::Json => output::print_one(&endpoints),
        Format::Table => {
            let lines = output::visible_lines(&endpoints.join("\n"));
            output::write_out(format!("{lines}\n").as_bytes())
        }
    }
}

fn path(name: &str, query: &str) -> anyhow::Result<String> {
    ensure!(
        !name.trim_matches(['/', '.']).is_empty(),
        "the service name is empty: see 'caprock service list'"
    );
    let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
    Ok(format!("/services/{name}?{query}"))
}

fn get<T: DeserializeOwned>(path: &str, query: &QueryFlags) -> anyhow::Result<T> {
    let operator = Operator::new(query.target.masters.clone(), query.target.timeout);
    let body = block_on(operator.get_path(path))?.map_err(|error| match error {
        ClientError::Status {
            status: 404, text, ..
        } if text.contains("service") => anyhow!(text.trim().to_owned()),
        other => other.into(),
    })?;
    serde_json::from_slice(&body).context("cannot read the response of the master")
}

#[derive(Serialize)]
#[serde(transparent)]
struct ServiceRow(Summary);

impl Row for ServiceRow {
    const TITLES: &'static [&'static str] = &["NAME", "FRAMEWORK", "HEALTHY", "DNS NAME"];

    fn cells(&self) -> Vec<String> {
        let Self(service) = self;
        vec![
            service.name.clone(),
            service.framework.clone(),
            format!("{}/{}", service.healthy, service.total),
            service.dns_name.clone(),
        ]
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct InstanceRow(Instance);

impl Row for InstanceRow {
    const TITLES: &'static [&'static str] = &["TASK", "STATE", "ADDRESS", "PORTS", "HOST"];

    fn cells(&self) -> Vec<String> {
        let Self(instance) = self;
        let port = |port: &Port| match &port.name {
            Some(name) => format!("{name}={}", port.number),
            None => port.number.to_string(),
        };
        let ports: Vec<String> = instance.ports.iter().map(port).collect();
        vec![
            instance.task_id.clone(),
            instance.state.as_str().to_owned(),
            instance.address.clone(),
            ports.join(" "),
            instance.hostname.clone(),
        ]
    }
}
