//! `caprock cluster audit`: who changed what.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use caprock_client::{AccessProblem, ClientError, Operator};
use caprock_master_api::headers::{self, EVICTED_BEFORE};
use caprock_master_api::responses::audit::Shown;
use caprock_model::team::{DEFAULT, qualify};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::block_on;
use crate::cli::AuditFlags;
use crate::output::{self, Format, Row};
use crate::teams::{self, Listing};

/// The polling interval of `--follow`.
const PAUSE: Duration = Duration::from_millis(500);

impl Row for Shown {
    const TITLES: &'static [&'static str] = &["TIME", "WHO", "FROM", "THROUGH", "WHAT", "CHANGE"];

    fn cells(&self) -> Vec<String> {
        let time = output::utc(self.time_ms);
        let job = (self.job.iter()).map(|it| format!(" ({})", qualify(it, self.team.as_deref())));
        let run = self.run.iter().map(|it| format!(" in {it}"));
        let change: String = [self.change.clone()]
            .into_iter()
            .chain(job)
            .chain(run)
            .collect();
        let cells = [
            &time,
            &self.who,
            &self.from,
            &self.through,
            &self.what,
            &change,
        ];
        cells
            .map(|cell| if cell.is_empty() { "-" } else { cell }.to_owned())
            .to_vec()
    }
}

pub fn run(flags: &AuditFlags) -> anyhow::Result<ExitCode> {
    let target = &flags.query.target;
    let operator = Operator::new(target.masters.clone(), target.timeout);
    block_on(async {
        let (team, records) = Box::pin(read_first(&operator, flags)).await?;
        match flags.follow {
            true => follow(&operator, flags, team.as_deref(), records).await,
            false => output::print(flags.query.output, &records, "changes"),
        }
    })??;
    Ok(ExitCode::SUCCESS)
}

/// Returns the team to which the output is limited, and the existing records.
async fn read_first(
    operator: &Operator,
    flags: &AuditFlags,
) -> anyhow::Result<(Option<String>, Vec<Shown>)> {
    let records = read(operator, flags, flags.team.as_deref(), 0).await;
    let is_forbidden = records.as_ref().is_err_and(|error| {
        let problem = error.downcast_ref().and_then(ClientError::access_problem);
        problem == Some(AccessProblem::Forbidden)
    });
    if let Some(team) = &flags.team {
        // The records of a deleted team stay readable, so the name is checked only without any.
        let has_none = is_forbidden || records.as_ref().is_ok_and(Vec::is_empty);
        if has_none && teams::is_unknown(operator, team).await {
            bail!("there is no team '{team}': see 'caprock team list'");
        }
    } else if is_forbidden && let Some(team) = administered_team(operator).await {
        let records = read(operator, flags, Some(team.as_str()), 0).await?;
        let name = output::visible(&team).into_owned();
        eprintln!("showing only the changes of the team '{name}'");
        return Ok((Some(team), records));
    }
    Ok((flags.team.clone(), records?))
}

/// Returns the team of which the caller is an admin. The context chooses among several.
async fn administered_team(operator: &Operator) -> Option<String> {
    let mut own = Listing::fetch(operator).await.ok()?.teams;
    own.retain(|team| team.name != DEFAULT && team.permissions.as_deref() == Some("admin"));
    if own.len() > 1 {
        own.retain(|team| teams::named() == Some(team.name.as_str()));
    }
    own.pop().map(|team| team.name)
}

async fn read(
    operator: &Operator,
    flags: &AuditFlags,
    team: Option<&str>,
    after: u64,
) -> anyhow::Result<Vec<Shown>> {
    let mut query = vec![format!("after={after}")];
    let since = flags.since.filter(|_| after == 0);
    query.extend(since.map(|since| format!("since={}ms", since.as_millis())));
    query.extend(flags.what.map(|what| format!("what={what}")));
    for (name, value) in [
        ("who", flags.who.as_deref()),
        ("team", team),
        ("job", flags.job.as_deref()),
    ] {
        let value = value.map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        query.extend(value.map(|value| format!("{name}={value}")));
    }
    let path = format!("/audit?{}", query.join("&"));
    let answer = operator.get_response(&path).await?;
    let records: Vec<Shown> = serde_json::from_slice(answer.body())?;
    // A poll that finds nothing does not advance, so it would repeat the warning.
    if !flags.follow || !records.is_empty() {
        let evicted = headers::text(answer.headers(), &EVICTED_BEFORE).unwrap_or_default();
        for (kind, time) in evicted.split(',').filter_map(|it| it.split_once('=')) {
            let (kind, time) = (output::visible(kind), output::utc(time.parse()?));
            eprintln!("warning: {kind} records before {time} may be missing: the history is full");
        }
    }
    Ok(records)
}

/// Prints each record as it arrives, and keeps retrying while the cluster has no leader.
async fn follow(
    operator: &Operator,
    flags: &AuditFlags,
    team: Option<&str>,
    mut records: Vec<Shown>,
) -> anyhow::Result<()> {
    output::exit_when_closed();
    let mut after = 0;
    loop {
        for record in records.drain(..) {
            after = record.index;
            let line = match flags.query.output {
                Format::Json => serde_json::to_string(&record)?,
                Format::Table => output::visible(&record.cells().join("  ")).into_owned(),
            };
            match writeln!(std::io::stdout(), "{line}") {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                written => written?,
            }
        }
        tokio::time::sleep(PAUSE).await;
        match read(operator, flags, team, after).await {
            Ok(newer) => records = newer,
            Err(error) => eprintln!("trying again: {}", output::visible(&error.to_string())),
        }
    }
}
