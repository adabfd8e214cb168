//! `caprock user`: ends and restores the access of people and pipelines.

use std::process::ExitCode;

use anyhow::Context;
use caprock_master_api::responses::revoked_users::{ChangedUser, RevokedUser, RevokedUsers};
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::lookup;
use crate::block_on;
use crate::cli::{QueryFlags, UserCommand, UserFlags};
use crate::output::{self, Format, Row, visible};

const PATH: &str = "/revoked-users";

impl Row for RevokedUser {
    const TITLES: &'static [&'static str] = &["PRINCIPAL", "REVOKED", "BY"];

    fn cells(&self) -> Vec<String> {
        let time = output::utc(self.revoked_ms);
        vec![self.principal.clone(), time, self.revoked_by.clone()]
    }
}

pub fn run(command: &UserCommand) -> anyhow::Result<ExitCode> {
    match command {
        UserCommand::Revoke(flags) => change(flags, Method::PUT, "revoked")?,
        UserCommand::Restore(flags) => change(flags, Method::DELETE, "restored")?,
        UserCommand::Revoked(query) => {
            let RevokedUsers { users } = send(query, Method::GET, PATH)?;
            output::print(query.output, &users, "revoked users")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn send<T: DeserializeOwned>(query: &QueryFlags, method: Method, path: &str) -> anyhow::Result<T> {
    let operator = lookup::operator(&query.target);
    let answer = match method {
        Method::GET => block_on(operator.get_path(path))?,
        _ => block_on(operator.send_json(method, path, String::new()))?,
    };
    serde_json::from_slice(&answer?).context("cannot parse the leader's answer")
}

fn change(flags: &UserFlags, method: Method, result: &str) -> anyhow::Result<()> {
    let encoded = utf8_percent_encode(&flags.user, NON_ALPHANUMERIC);
    let ChangedUser { principal, warning } =
        send(&flags.query, method, &format!("{PATH}/{encoded}"))?;
    if let Some(warning) = warning {
        eprintln!("warning: {}", visible(&warning));
    }
    match flags.query.output {
        Format::Json => output::print_one(&json!({"principal": principal, "result": result})),
        Format::Table => {
            output::write_out(format!("{}: {result}\n", visible(&principal)).as_bytes())
        }
    }
}
