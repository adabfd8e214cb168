//! `caprock cluster debug`: a support bundle. Each member is asked for its own copy of everything,
//! so no leader is needed, and what cannot be collected is listed in the bundle instead.

mod redact;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_client::{ClientError, Masters, Operator};
use caprock_health::Mismatch;
use caprock_proto::caprock::admin::QuorumStatusResponse;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde_json::json;

use super::quorum::survey::{self, Answer};
use crate::block_on;
use crate::cli::diagnose::DebugFlags;
use crate::output::{self, Format, visible};

/// The files of each member, and the routes that they come from.
const FILES: [(&str, &str); 8] = [
    ("version.json", "/version"),
    ("flags.json", "/flags"),
    ("metrics.json", "/metrics/snapshot"),
    ("system.json", "/system/stats.json"),
    ("log.txt", "/log"),
    ("events.json", "/events?limit=10000"),
    ("audit.json", "/audit?local"),
    ("state.json", "/state?local"),
];

#[derive(Debug, Default, Serialize)]
struct Manifest {
    created: String,
    cli_version: &'static str,
    /// The directory of the leader, if there is one.
    leader: Option<String>,
    /// The address behind each directory.
    members: BTreeMap<String, String>,
    /// Why each of these files or directories could not be collected.
    missing: BTreeMap<String, String>,
}

struct Bundle {
    archive: tar::Builder<GzEncoder<File>>,
    manifest: Manifest,
    /// The number of files collected from members, excluding those that need no authentication.
    collected: usize,
    last_error: Option<ClientError>,
}

pub fn run(flags: &DebugFlags) -> anyhow::Result<ExitCode> {
    let created = output::utc(output::now_ms());
    let digits: String = created.chars().filter(char::is_ascii_digit).collect();
    let default = || PathBuf::from(format!("caprock-debug-{digits}.tar.gz"));
    let path = flags.file.clone().unwrap_or_else(default);
    let shown = path.display();
    ensure!(!path.exists(), "{shown} exists: name another file");
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    let draft = tempfile::Builder::new()
        .permissions(PermissionsExt::from_mode(0o600))
        .tempfile_in(parent.unwrap_or(Path::new(".")))
        .with_context(|| format!("cannot create {shown}"))?;
    let mut bundle = Bundle {
        archive: tar::Builder::new(GzEncoder::new(draft.reopen()?, Compression::fast())),
        manifest: Manifest {
            created,
            cli_version: caprock_process::version::CAPROCK_VERSION,
            ..Manifest::default()
        },
        collected: 0,
        last_error: None,
    };
    let written = || format!("cannot write {shown}");
    block_on(Box::pin(bundle.collect(&flags.query.target.masters)))?.with_context(written)?;
    if let (0, Some(error)) = (bundle.collected, bundle.last_error.take()) {
        return Err(error).context("no master gave any information");
    }
    let manifest = serde_json::to_vec_pretty(&bundle.manifest)?;
    bundle
        .add("manifest.json", &manifest)
        .with_context(written)?;
    let file = bundle.archive.into_inner().and_then(GzEncoder::finish);
    file.and_then(|file| file.sync_all())
        .with_context(written)?;
    draft.persist_noclobber(&path).with_context(written)?;

    let Manifest {
        members,
        missing,
        leader,
        ..
    } = bundle.manifest;
    for (name, cause) in &missing {
        eprintln!("warning: {name} is missing: {}", visible(cause));
    }
    match flags.query.output {
        Format::Json => output::print_one(&json!({
            "file": shown.to_string(), "members": members, "leader": leader, "missing": missing,
        }))?,
        Format::Table => output::write_out(format!("wrote {shown}\n").as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the given masters and the other members that they report, each with its status or an
/// error. A master of another cluster than the first counts as an error.
pub async fn members(
    masters: &Masters,
) -> Vec<(String, Result<QuorumStatusResponse, ClientError>)> {
    let mut found: Vec<(String, Result<QuorumStatusResponse, _>)> = Vec::new();
    for Answer {
        address, status, ..
    } in survey::ask_all(masters).await
    {
        let status = status.and_then(|status| {
            let mut known = found.iter().filter_map(|(_, status)| status.as_ref().ok());
            let ours = known.find(|known| !known.cluster_id.is_empty());
            match ours.and_then(|ours| Mismatch::of_cluster(ours, &status)) {
                // A master of another epoch is what a support bundle should show.
                Some(mismatch @ Mismatch::Cluster(_)) => Err(ClientError::Unreachable {
                    tried: address.clone(),
                    last: mismatch.describe(&address),
                }),
                _ => Ok(status),
            }
        });
        if let Ok(status) = &status {
            let mut known = found.iter().filter_map(|(_, status)| status.as_ref().ok());
            if known.any(|known| known.member == status.member) {
                continue;
            }
        }
        found.push((address, status));
    }
    found
}

impl Bundle {
    async fn collect(&mut self, masters: &Masters) -> anyhow::Result<()> {
        for (address, status) in members(masters).await {
            eprintln!("collecting from {}", visible(&address));
            let member = status.as_ref().ok().and_then(|it| it.member.as_ref());
            let directory = member.map_or_else(
                || address.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-"),
                |member| format!("member-{}", member.member_id),
            );
            self.manifest
                .members
                .insert(directory.clone(), address.clone());
            let operator = Operator::new(address.parse::<Masters>()?.pinned(), Duration::ZERO);
            let mut files = FILES.to_vec();
            let name = format!("{directory}/quorum.txt");
            match status {
                Ok(status) => {
                    self.add(&name, format!("{status:#?}\n").as_bytes())?;
                    if status.serving {
                        self.manifest.leader = Some(directory.clone());
                        files.push(("jobs.json", "/jobs?all"));
                    }
                }
                Err(error) => self.note_missing(name, error),
            }
            self.collect_member(&operator, &directory, &files).await?;
        }
        Ok(())
    }

    async fn collect_member(
        &mut self,
        operator: &Operator,
        directory: &str,
        files: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        for (file, route) in files {
            let name = format!("{directory}/{file}");
            match operator.get_path(route).await {
                Ok(body) => {
                    self.add(&name, &redact::file(&body))?;
                    self.collected += usize::from(!matches!(*file, "version.json" | "system.json"));
                }
                // A member that is down would make each of the other requests time out too.
                Err(error) if *file == "version.json" => {
                    self.manifest
                        .missing
                        .remove(&format!("{directory}/quorum.txt"));
                    self.note_missing(directory.to_owned(), error);
                    break;
                }
                Err(error) => self.note_missing(name, error),
            }
        }
        Ok(())
    }

    fn note_missing(&mut self, name: String, error: ClientError) {
        self.manifest.missing.insert(name, error.to_string());
        let is_denied = |it: &ClientError| it.access_problem().is_some();
        if is_denied(&error) || !self.last_error.as_ref().is_some_and(is_denied) {
            self.last_error = Some(error);
        }
    }

    fn add(&mut self, name: &str, content: &[u8]) -> std::io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(output::now_ms().unsigned_abs() / 1000);
        let path = format!("caprock-debug/{name}");
        self.archive.append_data(&mut header, path, content)
    }
}
