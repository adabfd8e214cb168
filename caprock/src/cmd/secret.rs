//! `caprock secret set`, `list` and `delete`.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use caprock_model::team::qualify;
use http::Method;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};

use super::interaction::confirm_on_terminal;
use super::job::Client;
use crate::block_on;
use crate::cli::{QueryFlags, SecretCommand, SecretFlags};
use crate::output::{self, Format, Row};

/// The maximum size that masters accept. Checking it here avoids reading the whole of a large file
/// that was passed to `--file` by mistake.
const VALUE_BYTES_MAX: u64 = 64 * 1024;
/// The maximum length of a typed line. A terminal silently drops the rest of a longer one.
const LINE_BYTES_MAX: usize = 4095;
const CTRL_C: u8 = 3;

#[derive(Deserialize, Serialize)]
struct SecretRow {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    version: u64,
    /// The value of `If-Match` for a change.
    revision: String,
    updated_at: i64,
    principal: String,
    /// Whether the masters have its key.
    readable: bool,
    /// The services that still have an earlier value, if the job runner has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated_services: Option<Vec<String>>,
}

/// Describes secrets whose key the masters lack, given their names or their number.
pub(super) fn unreadable(which: &dyn std::fmt::Display) -> String {
    format!(
        "secrets that the masters cannot decrypt: {which}. If --unlock-key-file has changed, give \
         the masters the old key in --previous-unlock-key-file; otherwise set these secrets again"
    )
}

impl Row for SecretRow {
    const TITLES: &'static [&'static str] = &["NAME", "VERSION", "UPDATED", "BY", "OLD VALUE IN"];
    const OPTIONAL_COLUMNS: usize = 1;

    fn team(&self) -> Option<&str> {
        self.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        let (version, updated) = (self.version.to_string(), output::utc(self.updated_at));
        let outdated = self
            .outdated_services
            .as_deref()
            .unwrap_or_default()
            .join(", ");
        vec![
            self.name.clone(),
            version,
            updated,
            self.principal.clone(),
            outdated,
        ]
    }
}

#[derive(Deserialize, Serialize)]
struct Changed {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing)]
    warning: Option<String>,
}

pub fn run(flags: &SecretFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        SecretCommand::Set { name, file, query } => {
            let value = read_value(name, file.as_deref())?;
            let (client, path) = (Client::new(&query.target), format!("/secrets/{name}"));
            let changed: Changed = block_on(client.put_bytes(&path, value))??;
            report(&changed, query)?;
            if query.output == Format::Table && changed.version > Some(1) {
                report_outdated(&client, &changed.name)?;
            }
        }
        SecretCommand::List(query) => {
            let rows: Vec<SecretRow> = block_on(Client::new(&query.target).get("/secrets"))??;
            output::print(query.output, &rows, "secrets")?;
            let lost = rows.iter().filter(|row| !row.readable);
            let lost: Vec<String> = lost.map(|row| qualify(&row.name, row.team())).collect();
            if !lost.is_empty() {
                eprintln!(
                    "warning: {}",
                    unreadable(&output::visible(&lost.join(", ")))
                );
            }
        }
        SecretCommand::Delete {
            name,
            force,
            confirmation,
            query,
        } => {
            confirm_on_terminal(confirmation.yes, &format!("delete secret {name}"))?;
            let path = format!("/secrets/{name}?force={force}");
            let client = Client::new(&query.target);
            report(
                &block_on(client.send(Method::DELETE, &path, String::new()))??,
                query,
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn report(changed: &Changed, query: &QueryFlags) -> anyhow::Result<()> {
    if let Some(warning) = &changed.warning {
        eprintln!("warning: {}", output::visible(warning));
    }
    let outcome = match changed.version {
        _ if query.output == Format::Json => return output::print_one(changed),
        None => "deleted".to_owned(),
        Some(1) => "created".to_owned(),
        Some(version) => format!("version {version}; running tasks keep the previous value"),
    };
    output::write_out(format!("secret {}: {outcome}\n", changed.name).as_bytes())
}

/// Names the services that need a restart to get the new value of a secret.
fn report_outdated(client: &Client, qualified: &str) -> anyhow::Result<()> {
    // The secret is set at this point, so a failed query must not fail the command.
    let rows: Vec<SecretRow> = match block_on(client.get("/secrets"))? {
        Ok(rows) => rows,
        Err(error) => {
            eprintln!("cannot list the services that have the previous value: {error}");
            return Ok(());
        }
    };
    for row in rows
        .iter()
        .filter(|row| qualify(&row.name, row.team()) == qualified)
    {
        for service in row.outdated_services.iter().flatten() {
            let service = qualify(service, row.team());
            let service = output::visible(&service);
            eprintln!("note: to give {service} the new value, run 'caprock job restart {service}'");
        }
    }
    Ok(())
}

fn read_value(name: &str, file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    let read = |source: &mut dyn Read| {
        let mut value = Vec::new();
        source.take(VALUE_BYTES_MAX + 3).read_to_end(&mut value)?;
        Ok::<_, io::Error>(value)
    };
    let value = match file {
        Some(path) => File::open(path)
            .and_then(|mut file| read(&mut file))
            .with_context(|| format!("cannot read {}", path.display()))?,
        None if io::stdin().is_terminal() => without_line_break(prompt(name)?),
        None => without_line_break(read(&mut io::stdin()).context("cannot read standard input")?),
    };
    ensure!(
        !value.is_empty(),
        "the value is empty: pipe it into this command, or use --file"
    );
    ensure!(
        value.len() as u64 <= VALUE_BYTES_MAX,
        "the value is larger than {VALUE_BYTES_MAX} bytes, the limit of a secret"
    );
    Ok(value)
}

/// Removes the line break that `echo` adds. Binary data and several lines stay as they are.
fn without_line_break(value: Vec<u8>) -> Vec<u8> {
    let text = std::str::from_utf8(&value).ok();
    let line = text.and_then(|it| it.strip_suffix("\r\n").or(it.strip_suffix('\n')));
    let line = line.filter(|line| !line.contains(['\n', '\0']));
    line.map(Vec::from).unwrap_or(value)
}

/// Reads one line without echo. Ctrl-C ends the line, so that the terminal is always restored.
fn prompt(name: &str) -> anyhow::Result<Vec<u8>> {
    let mut stdin = io::stdin();
    let usual = tcgetattr(&stdin)?;
    let mut hidden = usual.clone();
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    tcsetattr(&stdin, OptionalActions::Flush, &hidden)?;
    eprint!("Value of {name}: ");
    let mut line = vec![0; 2 * LINE_BYTES_MAX];
    let length = stdin.read(&mut line);
    // Further lines of pasted text must not reach the shell.
    let is_longer = rustix::io::ioctl_fionread(&stdin).is_ok_and(|pending| pending > 0);
    tcsetattr(&stdin, OptionalActions::Flush, &usual)?;
    eprintln!();
    line.truncate(length?);
    ensure!(line.last() != Some(&CTRL_C), "interrupted");
    ensure!(
        !is_longer && line.len() < LINE_BYTES_MAX,
        "the value is too long for a prompt, or has several lines: use --file"
    );
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_line_of_text_loses_its_line_break() {
        for line in ["a b ", "a b \n", "a b \r\n"] {
            assert_eq!(without_line_break(line.into()), b"a b ");
        }
        for kept in [&b"a\nb\n"[..], b"\xff\n", b"a\n\n"] {
            assert_eq!(without_line_break(kept.to_vec()), kept);
        }
    }
}
