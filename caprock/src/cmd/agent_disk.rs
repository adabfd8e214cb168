//! `caprock agent disk`: what fills the disks of agents.

use std::process::ExitCode;

use caprock_client::http::Http;
use caprock_client::{Agent, ClientError};
use caprock_model::disk_usage::{DiskUsage, Entry, Kind};
use serde::Serialize;
use tokio::task::JoinSet;

use super::lookup::{self, AgentState, Intent, Named};
use super::manage_agent::reachable;
use super::run::output::is_not_found;
use crate::block_on;
use crate::cli::{QueryFlags, Target};
use crate::output::{self, Format, Row};

/// How many agents are asked concurrently.
const CONCURRENCY: usize = 64;
/// A table of several agents has this many entries of each, and none below a megabyte.
const BRIEF: usize = 8;
const MEGABYTE: u64 = 1 << 20;

#[derive(Serialize)]
struct Disk<'a> {
    agent_id: &'a str,
    hostname: &'a str,
    #[serde(flatten)]
    usage: DiskUsage,
}

impl Disk<'_> {
    fn share(&self, bytes: u64) -> f64 {
        bytes as f64 / self.usage.total_bytes.max(1) as f64
    }

    /// Returns the rows of the largest entries, and one for the free space.
    fn rows(&self, is_brief: bool) -> impl Iterator<Item = DiskRow<'_>> {
        let all = &self.usage.entries;
        let large = all.iter().take(BRIEF).filter(|it| it.bytes >= MEGABYTE);
        let count = if is_brief { large.count() } else { all.len() };
        let rows = all[..count].iter().map(Some).chain([None]);
        rows.map(|entry| DiskRow { disk: self, entry })
    }
}

#[derive(Serialize)]
struct DiskRow<'a> {
    disk: &'a Disk<'a>,
    /// `None` stands for the free space.
    entry: Option<&'a Entry>,
}

impl Row for DiskRow<'_> {
    const TITLES: &'static [&'static str] = &["AGENT", "MB", "SHARE", "WHAT", "OWNER"];

    fn cells(&self) -> Vec<String> {
        let (disk, entry) = (self.disk, self.entry);
        let bytes = entry.map_or(disk.usage.free_bytes, |it| it.bytes);
        vec![
            disk.hostname.to_owned(),
            match bytes {
                1..MEGABYTE => "<1".to_owned(),
                _ => (bytes / MEGABYTE).to_string(),
            },
            format!("{:.0}%", disk.share(bytes) * 100.0),
            entry.map_or_else(|| "free".to_owned(), describe),
            entry.and_then(owner).unwrap_or_default(),
        ]
    }
}

fn describe(entry: &Entry) -> String {
    let what = match entry.kind {
        Kind::Task => "task",
        Kind::FinishedTask => "finished task",
        Kind::Volume => "volume",
        Kind::Images => "container images",
        Kind::Downloads => "cached downloads",
        Kind::Hidden => "tasks and volumes of others",
        Kind::Smaller => "smaller tasks and volumes",
        Kind::Other => "other files on the machine",
    };
    match &entry.name {
        Some(name) => format!("{what} {name}"),
        None => what.to_owned(),
    }
}

fn owner(entry: &Entry) -> Option<String> {
    let all = [
        ("team", &entry.team),
        ("role", &entry.role),
        ("user", &entry.user),
    ];
    let mut all = all.into_iter();
    all.find_map(|(kind, name)| Some(format!("{kind} {}", name.as_ref()?)))
}

pub fn run(agent: Option<&str>, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(show(agent, query)))?
}

async fn show(word: Option<&str>, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let all = lookup::agents(&operator).await?;
    let agents: Vec<&AgentState> = match word {
        Some(word) => vec![reachable(Intent::Read, &operator, word, &all).await?],
        None => all.iter().collect(),
    };
    let (mut disks, mut code) = (Vec::new(), ExitCode::SUCCESS);
    for (index, measured) in measure(&agents, &query.target).await? {
        let (agent_id, hostname) = (agents[index].id(), agents[index].name());
        match measured {
            Ok(usage) => disks.push(Disk {
                agent_id,
                hostname,
                usage,
            }),
            Err(error) => {
                let cause = match is_not_found(&error) {
                    true => "a Mesos agent or an outdated one cannot do that".to_owned(),
                    false => error.to_string(),
                };
                let text = format!("cannot measure the disk of {hostname}: {cause}");
                eprintln!("caprock: {}", output::visible(&text));
                code = ExitCode::FAILURE;
            }
        }
    }
    let free = |disk: &Disk<'_>| disk.share(disk.usage.free_bytes);
    disks.sort_by(|a, b| free(a).total_cmp(&free(b)).then(a.hostname.cmp(b.hostname)));
    if query.output == Format::Json {
        return output::print_one(&disks).map(|()| code);
    }
    let is_brief = agents.len() > 1;
    let rows: Vec<DiskRow<'_>> = disks.iter().flat_map(|it| it.rows(is_brief)).collect();
    output::print(Format::Table, &rows, "measured disks")?;
    if is_brief {
        eprintln!("\nThese are the largest entries. 'caprock agent disk AGENT' shows more.");
    }
    Ok(code)
}

/// Asks the agents, and returns each result with the index of its agent.
async fn measure(
    agents: &[&AgentState],
    target: &Target,
) -> anyhow::Result<Vec<(usize, Result<DiskUsage, ClientError>)>> {
    let (http, mut asked, mut results) = (Http::default(), JoinSet::new(), Vec::new());
    for (index, agent) in agents.iter().enumerate() {
        if asked.len() == CONCURRENCY {
            results.extend(asked.join_next().await.transpose()?);
        }
        let direct = lookup::address_of(agent);
        let mut agent = Agent::new(http.clone(), target.masters.clone(), agent.id(), direct);
        asked.spawn(async move { (index, agent.get_json("/disk").await) });
    }
    results.extend(asked.join_all().await);
    Ok(results)
}
