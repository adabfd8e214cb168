//! `caprock doctor`: checks whether this machine is fit for production, and says what to change.

mod agent_settings;
mod gpus;
mod launches;
mod limits;
mod machine;
mod network;

use std::process::ExitCode;

use serde::Serialize;

use super::status::Health;
use crate::block_on;
use crate::cli::diagnose::{DoctorFlags, Purpose};
use crate::output::{self, Format, Row};

pub use agent_settings::take_agent_defaults;

#[derive(Debug, Serialize)]
struct Check {
    name: String,
    status: Health,
    detail: String,
    /// What to change. It is empty if the check passed, except in a note.
    advice: String,
}

impl Check {
    fn new(name: &str, status: Health, detail: String, advice: &str) -> Self {
        let advice = if status == Health::Ok { "" } else { advice };
        Self {
            name: name.to_owned(),
            status,
            detail,
            advice: advice.to_owned(),
        }
    }

    /// Gives advice without changing the exit status.
    fn note(name: &str, detail: String, advice: &str) -> Self {
        Self {
            advice: advice.to_owned(),
            ..Self::new(name, Health::Ok, detail, "")
        }
    }
}

impl Row for Check {
    const TITLES: &'static [&'static str] = &["CHECK", "STATUS", "DETAIL"];

    fn cells(&self) -> Vec<String> {
        let status = format!("{:?}", self.status).to_lowercase();
        vec![self.name.clone(), status, self.detail.clone()]
    }
}

/// Grades a measurement for which less is better.
fn grade<T: PartialOrd + Copy>(value: T, [warning, critical]: [T; 2]) -> Health {
    match value {
        value if value >= critical => Health::Critical,
        value if value >= warning => Health::Warning,
        _ => Health::Ok,
    }
}

pub fn run(flags: &DoctorFlags) -> anyhow::Result<ExitCode> {
    let runs = |purpose| flags.purpose.is_none_or(|chosen| chosen == purpose);
    let agent = runs(Purpose::Agent).then(agent_settings::read);
    let settings = agent.as_ref().and_then(|it| it.as_ref().ok());
    let work_dir = agent_settings::work_dir(flags, settings);
    let mut checks = if runs(Purpose::Master) {
        machine::disk(&flags.data_dir, true)
    } else {
        machine::disk(&work_dir, false)
    };
    checks.push(machine::open_files());
    if let Some(agent) = agent {
        checks.push(machine::cgroups());
        checks.extend(agent.as_ref().ok().and_then(machine::swap));
        checks.extend(machine::programs(&work_dir));
        checks.extend(
            agent
                .as_ref()
                .ok()
                .and_then(|it| gpus::check(&work_dir, it)),
        );
        checks.extend(launches::check(&work_dir, agent));
    }
    if !flags.offline {
        let masters = &flags.query.target.masters;
        checks.extend(block_on(Box::pin(network::check(
            masters,
            runs(Purpose::Master),
        )))?);
    }
    if !flags.offline && runs(Purpose::Agent) {
        checks.extend(block_on(Box::pin(limits::check(&flags.query.target)))?);
    }
    // A check that could not run must not count as passed, and must not hide a critical result.
    let rank = |status: &Health| (*status == Health::Critical, *status);
    let status = checks.iter().map(|check| check.status).max_by_key(rank);
    let status = status.unwrap_or(Health::Unknown);
    match flags.query.output {
        Format::Json => {
            output::print_one(&serde_json::json!({"status": status, "checks": checks}))?;
        }
        Format::Table => {
            output::print(Format::Table, &checks, "checks")?;
            for check in checks.iter().filter(|check| !check.advice.is_empty()) {
                let line = format!("{}: {}", check.name, check.advice);
                output::write_out(format!("\n{}\n", output::visible(&line)).as_bytes())?;
            }
        }
    }
    Ok(ExitCode::from(status as u8))
}
