//! `caprock cluster audit`: who changed what.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::time::Duration;

use caprock_client::Operator;
use caprock_master::audit::Shown;
use caprock_model::team::qualify;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::block_on;
use crate::cli::AuditFlags;
use crate::output::{self, Format, Row};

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
        let records = read(&operator, flags, 0).await?;
        match flags.follow {
            true => follow(&operator, flags, records).await,
            false => output::print(flags.query.output, &records, "changes"),
        }
    })??;
    Ok(ExitCode::SUCCESS)
}

async fn read(operator: &Operator, flags: &AuditFlags, after: u64) -> anyhow::Result<Vec<Shown>> {
    let mut query = vec![format!("after={after}")];
    let since = flags.since.filter(|_| after == 0);
    query.extend(since.map(|since| format!("since={}ms", since.as_millis())));
    query.extend(flags.what.map(|what| format!("what={what}")));
    for (name, value) in [
        ("who", &flags.who),
        ("team", &flags.team),
        ("job", &flags.job),
    ] {
        let value = value
            .iter()
            .map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        query.extend(value.map(|value| format!("{name}={value}")));
    }
    let answer = operator
        .get_path(&format!("/audit?{}", query.join("&")))
        .await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// Prints each record as it arrives, and keeps retrying while the cluster has no leader.
async fn follow(
    operator: &Operator,
    flags: &AuditFlags,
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
        match read(operator, flags, after).await {
            Ok(newer) => records = newer,
            Err(error) => eprintln!("trying again: {}", output::visible(&error.to_string())),
        }
    }
}
