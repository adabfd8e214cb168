//! `caprock service`: lists, shows and resolves services.

use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use caprock_client::{ClientError, ErrorCode, Operator};
use caprock_discovery::view::{Instance, Port, Service, Services, Summary};
use caprock_model::team;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::last_known::{impatient, prefer, with_age};
use super::outage::is_outage;
use crate::block_on;
use crate::cli::{QueryFlags, ServiceCommand, ServiceFlags, Target};
use crate::output::{self, Format, Row};
use crate::teams::{self, Selection};

pub fn run(flags: &ServiceFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        ServiceCommand::List(query) => {
            let selection = check_team(query)?;
            let Services { services } = get(&selection.add_to("/services"), query)?;
            let rows: Vec<_> = services.into_iter().map(ServiceRow).collect();
            output::print(query.output, &rows, "services")?;
        }
        ServiceCommand::Show { name, query } => {
            let Service { instances, .. } = service(name, "all", query)?;
            let rows: Vec<_> = instances.into_iter().map(InstanceRow).collect();
            output::print(query.output, &rows, "instances")?;
        }
        ServiceCommand::Resolve { name, port, query } => resolve(name, port.as_deref(), query)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn resolve(name: &str, port: Option<&str>, query: &QueryFlags) -> anyhow::Result<()> {
    let Service { instances, .. } = service(name, "format=json", query)?;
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

fn check_team(query: &QueryFlags) -> anyhow::Result<Selection> {
    let operator = super::lookup::operator(&query.target);
    let local = impatient(&query.target).last_known();
    block_on(prefer(
        Selection::if_named(&operator),
        Selection::if_named(&local),
    ))?
}

/// Fetches one service. The team is part of its name, because checking the selection first would
/// need a leader.
fn service(name: &str, parameter: &str, query: &QueryFlags) -> anyhow::Result<Service> {
    ensure!(
        !name.trim_matches(['/', '.']).is_empty(),
        "the service name is empty: see 'caprock service list'"
    );
    let (name, selection) = match teams::named().filter(|_| !name.contains('@')) {
        Some(team::DEFAULT) => (name.to_owned(), "&team=default"),
        named => (team::qualify(name, named), ""),
    };
    let name = utf8_percent_encode(&name, NON_ALPHANUMERIC);
    let found = get(&format!("/services/{name}?{parameter}{selection}"), query);
    // If the team is the problem, its error is more helpful than an unknown service.
    found.or_else(|error| check_team(query).and(Err(error)))
}

/// Prefers a current master, then one that knows of no current one, and then any that responds.
fn get<T: DeserializeOwned>(path: &str, query: &QueryFlags) -> anyhow::Result<T> {
    let target = &query.target;
    block_on(async {
        let current = fetch_current(target, path);
        match prefer(current, fetch(impatient(target), path)).await {
            Err(error) if is_outage(&error) => fetch(impatient(target).last_known(), path).await,
            answer => answer,
        }
    })?
}

async fn fetch_current<T: DeserializeOwned>(target: &Target, path: &str) -> anyhow::Result<T> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let current_path = format!("{path}{separator}current");
    fetch(super::lookup::operator(target), &current_path).await
}

async fn fetch<T: DeserializeOwned>(operator: Operator, path: &str) -> anyhow::Result<T> {
    let body = with_age(&operator, Box::pin(operator.get_path(path))).await;
    let body = body.map_err(|error| match (error.code(), error) {
        (Some(ErrorCode::ServiceNotFound), ClientError::Status { text, .. }) => {
            anyhow!(text.trim().to_owned())
        }
        (_, other) => other.into(),
    })?;
    serde_json::from_slice(&body).context("cannot read the response of the master")
}

#[derive(Serialize)]
#[serde(transparent)]
struct ServiceRow(Summary);

impl Row for ServiceRow {
    const TITLES: &'static [&'static str] =
        &["NAME", "FRAMEWORK", "HEALTHY", "DNS NAME", "LAST FAILURE"];
    const OPTIONAL_COLUMNS: usize = 1;

    fn team(&self) -> Option<&str> {
        self.0.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        let Self(service) = self;
        let total = service.total.max(service.desired.unwrap_or_default());
        vec![
            service.name.clone(),
            service.framework.clone(),
            match service.unreachable {
                Some(lost) => {
                    let healthy = service.healthy.saturating_sub(lost);
                    format!("{healthy}/{total} ({lost} unreachable)")
                }
                None => format!("{}/{total}", service.healthy),
            },
            service.dns_name.clone(),
            service.last_failure.clone().unwrap_or_default(),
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
            match instance.unready_reason.as_deref() {
                Some("no_contact") => "unreachable".to_owned(),
                _ => instance.state.as_str().to_owned(),
            },
            instance.address.clone(),
            ports.join(" "),
            instance.hostname.clone(),
        ]
    }
}
