//! Workspaces and results. Each pipeline passes a random file from its workspace through the
//! results of two jobs. The client reads both back while faults continue, and then cleans the jobs.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use rand::RngExt;
use serde_json::json;

use super::{FINISH, PERIOD, RETRY, Workload};
use crate::history::{Fact, Outcome};
use crate::nemesis::complain;
use crate::world::World;

const NAME: &str = "projects";
/// The number of pipelines that stay stored, so that each lives through several faults.
const KEPT: usize = 12;
/// Every so many pipelines have a file of several chunks.
const LARGE_EVERY: u64 = 20;
const LARGE_BYTES: usize = 3 << 20;
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The two empty blocks that end a complete tar archive.
const END_OF_ARCHIVE: [u8; 1024] = [0; _];

struct Pipeline {
    name: String,
    data: Vec<u8>,
    jobs: Vec<u64>,
    /// Why the last attempt could not read it.
    obstacle: String,
}

/// Runs pipelines until it is stopped, and records what each of them has returned.
pub async fn run(world: Arc<World>, stop: Arc<AtomicBool>) {
    let mut client = Workload::new(world, 121);
    let (mut kept, mut unneeded) = (VecDeque::new(), Vec::new());
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        if kept.len() < KEPT {
            kept.extend(client.submit_pipeline(number).await);
            number += 1;
        } else if client.read_back(&mut kept[0]).await {
            unneeded.extend(kept.pop_front().into_iter().flat_map(|it| it.jobs));
        }
        if !kept.is_empty() {
            let any = client.random.random_range(0..kept.len());
            client.read_back(&mut kept[any]).await;
        }
        while let Some(job) = unneeded.last()
            && client.clean(*job).await
        {
            unneeded.pop();
        }
        tokio::time::sleep(PERIOD).await;
    }
    let deadline = Instant::now() + FINISH;
    for mut pipeline in kept {
        while !client.read_back(&mut pipeline).await {
            if Instant::now() >= deadline {
                client.record_reading(&pipeline, Some(pipeline.obstacle.clone()));
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn archive_of(data: &[u8]) -> Result<Bytes> {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(data.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, "data", data)?;
    Ok(archive.into_inner()?.into())
}

/// Returns the contents of the files in a complete archive.
fn files_in(archive: &[u8]) -> Result<Vec<Vec<u8>>> {
    let is_complete = archive.ends_with(&END_OF_ARCHIVE);
    ensure!(is_complete, "the archive is incomplete");
    let mut files = Vec::new();
    for entry in tar::Archive::new(archive).entries()? {
        let (mut entry, mut data) = (entry?, Vec::new());
        entry.read_to_end(&mut data)?;
        ensure!(data.len() as u64 == entry.size(), "a file is incomplete");
        files.extend(entry.header().entry_type().is_file().then_some(data));
    }
    Ok(files)
}

impl Workload {
    async fn submit_pipeline(&mut self, number: u64) -> Option<Pipeline> {
        let size = match number.is_multiple_of(LARGE_EVERY) {
            true => LARGE_BYTES,
            false => self.random.random_range(1..SMALL_BYTES_MAX),
        };
        let data = Vec::from_iter((0..size).map(|_| self.random.random::<u8>()));
        let workspace = match self.upload(&data).await {
            Ok(workspace) => workspace?,
            Err(error) => {
                complain(&self.world, &format!("a workspace was rejected: {error:#}"));
                return None;
            }
        };
        let (first, second) = (format!("keep-{number}"), format!("pass-{number}"));
        let spec = |name: &str, source: &str| {
            json!({
                "name": name, "user": "root", "cpus": 0.01, "mem": 32,
                "command": format!("mkdir out && mv {source} out/"), "results": ["out"],
            })
        };
        let mut keep = spec(&first, "data");
        keep["workspace"] = json!(workspace);
        let mut pass = spec(&second, &format!("inputs/{first}/out/data"));
        pass["inputs"] = json!([first]);
        let jobs = vec![
            self.submit(&first, &keep).await?,
            self.submit(&second, &pass).await?,
        ];
        Some(Pipeline {
            name: first,
            data,
            jobs,
            obstacle: String::new(),
        })
    }

    /// Returns the name of the workspace, or `None` if a fault has interrupted the upload.
    async fn upload(&mut self, data: &[u8]) -> Result<Option<String>> {
        let (address, archive) = (self.address(), archive_of(data)?);
        let path = "/trees?user=root";
        let (answer, _) = (self.http.transfer(Method::POST, &address, path, archive)).await;
        if answer.end.outcome == Outcome::Unknown || matches!(answer.end.status, Some(409 | 429)) {
            return Ok(None);
        }
        let name = answer.body.as_ref().and_then(|it| it["workspace"].as_str());
        Ok(Some(name.context(answer.end.error)?.to_owned()))
    }

    /// Reads and records the results of a pipeline. Returns false if they are not available now.
    async fn read_back(&mut self, pipeline: &mut Pipeline) -> bool {
        let mut problem = None;
        for job in pipeline.jobs.clone() {
            match self.stored_files(job).await {
                Ok(files) if files == std::slice::from_ref(&pipeline.data) => {}
                Ok(files) => {
                    let sizes = Vec::from_iter(files.iter().map(Vec::len));
                    problem = Some(format!("job {job} has other files, of {sizes:?} bytes"));
                    break;
                }
                Err(error) => {
                    pipeline.obstacle = format!("job {job}: {error:#}");
                    return false;
                }
            }
        }
        self.record_reading(pipeline, problem);
        true
    }

    async fn stored_files(&mut self, job: u64) -> Result<Vec<Vec<u8>>> {
        let address = self.address();
        let answer = self.http.get(&address, &format!("/jobs/{job}")).await;
        let detail = answer.body.context(answer.end.error)?;
        // Without a stored result, the files would come from the sandbox.
        let is_stored = detail["state"] == "succeeded" && !detail["results"][0]["files"].is_null();
        ensure!(is_stored, "it has no stored result: {detail}");
        let path = format!("/jobs/{job}/files?path=out");
        let read = (self.http).transfer(Method::GET, &address, &path, Bytes::new());
        let (answer, archive) = read.await;
        ensure!(answer.end.outcome == Outcome::Ok, "{}", answer.end.error);
        files_in(&archive)
    }

    fn record_reading(&self, pipeline: &Pipeline, problem: Option<String>) {
        let name = pipeline.name.clone();
        (self.world.history).fact(NAME, Fact::Results { name, problem });
    }

    /// Returns false if the request has to be repeated.
    async fn clean(&mut self, job: u64) -> bool {
        let (address, path) = (self.address(), format!("/jobs/{job}/clean"));
        let answer = self.http.call(&address, &path, None, &json!({})).await;
        // A job whose files are gone can leave the history before a repeated request arrives.
        if answer.end.outcome == Outcome::Fail && answer.end.status != Some(404) {
            let error = answer.end.error;
            complain(&self.world, &format!("job {job} was not cleaned: {error}"));
        }
        answer.end.outcome != Outcome::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_archives_are_compared() {
        let data = [0; 5_000];
        let archive = archive_of(&data).unwrap();
        assert_eq!(files_in(&archive).unwrap(), [data]);
        assert!(files_in(&archive[..3_072]).is_err());
    }
}
