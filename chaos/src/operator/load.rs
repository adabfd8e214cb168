//! A user who sets secrets and submits batch jobs, whatever the operator is doing.

use std::time::Duration;

use anyhow::Result;

use super::cli::{Cli, flag};
use super::event::{Event, Item, Journal};
use super::tasks::{Tasks, value_of};
use crate::clock;

const PAUSE: Duration = Duration::from_secs(1);
/// The number of secrets and of jobs that are kept, which is far below the cluster's limits.
const KEPT: u64 = 150;

/// Sets a secret once, and returns whether that was acknowledged.
pub async fn set_secret(cli: &Cli, journal: &Journal, name: &str) -> Result<bool> {
    let file = flag("file", &cli.file("secret.txt", &value_of(name))?);
    let item = Item::Secret(name.to_owned());
    change(cli, journal, &["secret", "set", name, &file], item).await
}

/// Submits a job once, and returns whether that was acknowledged.
pub async fn submit(cli: &Cli, journal: &Journal, name: &str, job: &str) -> Result<bool> {
    let file = cli.file(&format!("{name}.json"), job)?;
    let words = ["job", "submit", &file.to_string_lossy()];
    let is_ok = change(cli, journal, &words, Item::Job(name.to_owned())).await?;
    std::fs::remove_file(&file)?;
    Ok(is_ok)
}

async fn change(cli: &Cli, journal: &Journal, words: &[&str], item: Item) -> Result<bool> {
    let began = clock::now();
    let is_ok = cli.run(words).await?.is_ok;
    if is_ok {
        journal.note(Event::Acknowledged { item, began });
    }
    Ok(is_ok)
}

/// Works until an error occurs on this machine. A refused change is no error.
pub async fn run(cli: &Cli, journal: &Journal, tasks: &Tasks) -> Result<()> {
    let names = |number| (format!("secret-{number}"), format!("batch-{number}"));
    for number in 0..u64::MAX {
        let (secret, job) = names(number);
        set_secret(cli, journal, &secret).await?;
        tokio::time::sleep(PAUSE).await;
        submit(cli, journal, &job, &tasks.batch(&job)).await?;
        tokio::time::sleep(PAUSE).await;
        if let Some((secret, job)) = number.checked_sub(KEPT).map(names) {
            for item in [Item::Secret(secret.clone()), Item::Job(job)] {
                journal.note(Event::Released { item });
            }
            cli.run(&["secret", "delete", &secret]).await?;
        }
    }
    Ok(())
}
