//! `caprock client list`: who causes the leader's load, and who holds what all share.

use std::process::ExitCode;

use caprock_client::Operator;
use caprock_master_api::responses::clients::{ClientLoad, OwnerLoad};

use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Format, Row};

impl Row for ClientLoad {
    const TITLES: &'static [&'static str] = &[
        "CLIENT",
        "PRINCIPAL",
        "LOAD",
        "REQUESTS/S",
        "REQUESTS",
        "WAITING",
        "REJECTED",
        "UNREAD BYTES",
    ];

    fn cells(&self) -> Vec<String> {
        let client = match (&self.framework_name, &self.framework_id) {
            (Some(name), Some(id)) => Some(format!("{name} ({id})")),
            (_, id) => id.clone().or_else(|| self.address.clone()),
        };
        vec![
            client.unwrap_or_default(),
            self.principal.as_deref().unwrap_or("-").to_owned(),
            format!("{:.0}%", self.load * 100.0),
            format!("{:.1}", self.requests_per_second),
            self.requests.to_string(),
            self.waiting.to_string(),
            self.rejected.to_string(),
            self.unread_bytes.to_string(),
        ]
    }
}

impl Row for OwnerLoad {
    const TITLES: &'static [&'static str] = &[
        "OWNER",
        "STATE BYTES",
        "JOBS",
        "TASKS",
        "ROLES",
        "FINISHED JOBS",
        "SECRETS",
    ];

    fn cells(&self) -> Vec<String> {
        let numbers = [
            self.state_bytes,
            self.jobs,
            self.tasks,
            self.roles,
            self.finished_jobs,
            self.secrets,
        ];
        let numbers = numbers.map(|number| number.to_string());
        [self.name.clone()].into_iter().chain(numbers).collect()
    }
}

pub(super) async fn fetch(operator: &Operator) -> anyhow::Result<Vec<ClientLoad>> {
    let answer = operator.get_path("/clients").await?;
    Ok(serde_json::from_slice(&answer)?)
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = Operator::new(flags.target.masters.clone(), flags.target.timeout);
    let mut rows = block_on(fetch(&operator))??;
    let mut owners = Vec::new();
    if flags.output == Format::Table {
        owners.extend(
            rows.extract_if(.., |it| it.owner.is_some())
                .filter_map(|it| it.owner),
        );
    }
    output::print(flags.output, &rows, "clients")?;
    if !owners.is_empty() {
        output::write_out(b"\n")?;
        output::print(flags.output, &owners, "owners")?;
    }
    Ok(ExitCode::SUCCESS)
}
