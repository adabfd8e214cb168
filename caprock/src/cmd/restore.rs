//! `caprock restore`: lists and resolves what a restore or a recovery has quarantined.

use std::process::ExitCode;

use anyhow::bail;
use caprock_health::Quarantined;
use caprock_jobs::view::quarantine::{Item, Kind, Resolution, Status};
use http::Method;
use serde::Serialize;

use super::interaction::confirm;
use super::job::Client;
use crate::block_on;
use crate::cli::{QueryFlags, ResolveFlags, RestoreCommand};
use crate::output::{self, Format, Row, visible};

const PATH: &str = "/restore";
/// Only the lost entries knew what has changed, so the operator has to be told what to repeat.
pub const LOST_CHANGES: &str = "\
every later change is lost. Repeat these, in this order:
  access    access that was withdrawn since then is valid again: repeat `caprock user revoke`,
            `cert revoke`, `token revoke` and `team remove`
  secrets   secrets have their old values, and deleted ones are back: repeat `caprock secret set`
            and `secret delete` before you submit a job or resolve a held item
  settings  `caprock settings`, teams, quotas, weights, drains and maintenance schedules
  jobs      jobs, services and schedules that were submitted, updated, scaled or cancelled";

#[derive(Serialize)]
struct Line<'a>(&'a Item);

impl Row for Line<'_> {
    const TITLES: &'static [&'static str] = &["ITEM", "NAME", "RESOLVE", "DISCARD", "WHY"];

    fn cells(&self) -> Vec<String> {
        let it = self.0;
        let cells = [&it.item, &it.name, &it.action, &it.alternative, &it.detail];
        cells.map(String::clone).to_vec()
    }
}

pub fn run(command: &RestoreCommand) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(async {
        match command {
            RestoreCommand::Status(query) => status(query).await,
            RestoreCommand::Resolve(flags) => resolve(flags).await,
        }
    }))??;
    Ok(ExitCode::SUCCESS)
}

async fn fetch(query: &QueryFlags) -> anyhow::Result<Status> {
    let answer = super::lookup::operator(&query.target)
        .get_path(PATH)
        .await?;
    Ok(serde_json::from_slice(&answer)?)
}

async fn status(query: &QueryFlags) -> anyhow::Result<()> {
    let status = fetch(query).await?;
    if query.output == Format::Json {
        return output::print_one(&status);
    }
    if status.quarantined.is_empty() {
        return output::write_out(b"nothing is held\n");
    }
    let lines = Vec::from_iter(status.quarantined.iter().map(Line));
    output::print(Format::Table, &lines, "items")?;
    if let Some(warning) = &status.warning {
        eprintln!("{}", visible(warning));
    }
    eprintln!("then decide with `caprock restore resolve (ITEM... | --all) [--discard | --done]`");
    Ok(())
}

/// Returns whether an argument names an item or its kind.
fn selects(argument: &str, item: &Item) -> bool {
    item.item == argument || item.item.split('/').next() == Some(argument)
}

/// Returns the quarantined items that the arguments name.
fn select(flags: &ResolveFlags, mut items: Vec<Item>) -> anyhow::Result<Vec<Item>> {
    for argument in &flags.items {
        let kind = argument.split('/').next().unwrap_or_default();
        if serde_json::from_value::<Kind>(kind.into()).is_err() {
            bail!(
                "'{}' is not an item: use the column ITEM of `caprock restore status`, such as \
                 job/12",
                visible(argument)
            );
        }
        if flags.done && kind != "job" {
            bail!(
                "'{}' is not a batch job: --done applies to items such as job/12",
                visible(argument)
            );
        }
        if !items.iter().any(|item| selects(argument, item)) {
            eprintln!("warning: {} is not held", visible(argument));
        }
    }
    items.retain(|item| flags.all || flags.items.iter().any(|it| selects(it, item)));
    Ok(items)
}

async fn resolve(flags: &ResolveFlags) -> anyhow::Result<()> {
    let (query, discard) = (&flags.query, flags.discard);
    let describe = |item: &Item| {
        let action = if flags.done {
            "done"
        } else if discard {
            &item.alternative
        } else {
            &item.action
        };
        let mut text = format!("{} ({}): {action}", item.item, item.name);
        // The word "kill" alone would hide that a service then starts in another version.
        if item.kind == Kind::Tasks && !discard {
            text = format!("{text} {}", item.detail);
        }
        visible(&text).to_string()
    };
    let chosen = select(flags, fetch(query).await?.quarantined)?;
    if !chosen.is_empty() && !flags.confirmation.yes {
        chosen.iter().for_each(|it| eprintln!("- {}", describe(it)));
        confirm(false, "resolve these items")?;
    }
    // Only the items that were shown are sent, also if more have appeared since.
    let items = chosen.into_iter().map(|it| it.item).collect();
    let body = serde_json::to_string(&Resolution {
        items,
        discard,
        done: flags.done,
    })?;
    let client = Client::for_cluster(&query.target);
    let status: Status = client.send(Method::POST, PATH, body).await?;
    if query.output == Format::Json {
        return output::print_one(&status);
    }
    let mut lines = Vec::from_iter(status.resolved.iter().map(describe));
    lines.push(match status.quarantined.is_empty() {
        true => "nothing is held\n".to_owned(),
        false => format!(
            "still held: {}\n",
            Quarantined::of(&status.quarantined).summary()
        ),
    });
    output::write_out(lines.join("\n").as_bytes())
}

/// Explains after `snapshot restore` what will wait for an operator. `items` is the part that is
/// known before any agent has reported.
pub fn describe_quarantine(mut items: Vec<Item>, is_enabled: bool) -> String {
    if !is_enabled {
        return "nothing is held (--no-hold): the unfinished jobs of the snapshot run again, and \
                the tasks of newer jobs are killed"
            .to_owned();
    }
    items.retain(|item| item.kind != Kind::Agent);
    let known = match items.is_empty() {
        true => String::new(),
        false => format!("held: {}\n", Quarantined::of(&items).summary()),
    };
    format!(
        "{known}until you agree, no job of the snapshot runs again and no newer task is killed\n\
         once the agents are back, see `caprock restore status` and run `caprock restore resolve`"
    )
}
