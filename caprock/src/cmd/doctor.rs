//! `caprock doctor`: checks whether this machine is fit for production, and says what to change.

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

#[derive(Debug, Serialize)]
struct Check {
    name: String,
    status: Health,
    detail: String,
    /// What to change. It is empty if the check passed.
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
    let mut checks = machine::disk(&flags.data_dir, runs(Purpose::Master));
    checks.push(machine::open_files());
    if runs(Purpose::Agent) {
        checks.push(machine::cgroups());
        checks.extend(launches::check(&flags.data_dir));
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
