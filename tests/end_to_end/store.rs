//! Tests that the masters' store is durable, limited and private.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{SmallDisk, loopback};
use caprock_model::tree::{Chunk, Digest, Manifest};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, Process, eventually, wire};
use serde_json::{Value, json};

use crate::command;

const KB: usize = 1 << 10;
const MB: usize = 1 << 20;

/// Sends uploads to one address, for the owner that the query selects.
struct Uploader {
    address: String,
    query: &'static str,
}

impl Uploader {
    fn new(to: &Process, query: &'static str) -> Self {
        let address = to.address();
        Self { address, query }
    }

    /// Returns the status and the text of the first response that does not ask for a retry.
    async fn send(&self, request: &str, body: &[u8]) -> (u16, String) {
        let request = format!("{request}?{}", self.query);
        eventually(&request, async || {
            let answer = wire::send(&self.address, &request, &[], body).await?;
            ensure!(answer.status != 503, answer.text());
            Ok((answer.status, answer.text()))
        })
        .await
    }

    async fn missing(&self, chunks: &[Vec<u8>]) -> (u16, String) {
        let list = json!({"chunks": manifest(chunks).chunks}).to_string();
        self.send("POST /trees/missing", list.as_bytes()).await
    }

    async fn count_missing(&self, chunks: &[Vec<u8>]) -> Result<usize> {
        let (status, text) = self.missing(chunks).await;
        ensure!(status == 200, "{status}: {text}");
        let answer: Value = serde_json::from_str(&text)?;
        Ok(answer["missing"].as_array().context(text)?.len())
    }

    async fn put(&self, chunk: &[u8]) -> (u16, String) {
        let request = format!("PUT /chunks/{}", Digest::of(chunk));
        self.send(&request, chunk).await
    }

    async fn commit(&self, chunks: &[Vec<u8>]) -> (u16, String) {
        let manifest = manifest(chunks);
        let list = json!({"chunks": manifest.chunks}).to_string();
        let request = format!("PUT /trees/{}", manifest.id());
        self.send(&request, list.as_bytes()).await
    }

    async fn upload(&self, chunks: &[Vec<u8>]) -> Result<()> {
        for chunk in chunks {
            expect(self.put(chunk).await, 200, "")?;
        }
        expect(self.commit(chunks).await, 200, "sha256:")
    }
}

fn expect((status, text): (u16, String), expected: u16, part: &str) -> Result<()> {
    let is_expected = status == expected && text.contains(part);
    ensure!(
        is_expected,
        "{status}, not {expected} with {part:?}: {text}"
    );
    Ok(())
}

fn manifest(chunks: &[Vec<u8>]) -> Manifest {
    let chunk = |data: &Vec<u8>| Chunk {
        digest: Digest::of(data),
        size: data.len() as u32,
    };
    let chunks = chunks.iter().map(chunk).collect();
    Manifest { chunks }
}

/// Returns distinct chunks of one size.
fn chunks(numbers: std::ops::Range<u8>, size: usize) -> Vec<Vec<u8>> {
    numbers.map(|number| vec![number; size]).collect()
}

/// Returns the files of a master's large chunks.
fn files(cluster: &Cluster, place: usize) -> Vec<PathBuf> {
    let mut files = files_and_packs(cluster, place);
    files.retain(|path| path.file_name().is_some_and(|it| it.len() == 64));
    files
}

fn files_and_packs(cluster: &Cluster, place: usize) -> Vec<PathBuf> {
    let entries = |directory: PathBuf| {
        let entries = std::fs::read_dir(directory).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    };
    let store = (cluster.dir.path()).join(format!("master-{}/store", place + 1));
    entries(store).flat_map(entries).collect()
}

/// Waits until a master has this many chunks, all of them intact.
async fn holds(cluster: &Cluster, place: usize, count: usize) {
    eventually("the chunks of a master", async || {
        let files = files(cluster, place);
        for file in &files {
            let digest = Digest::of(&std::fs::read(file)?).to_string();
            ensure!(file.ends_with(digest), "{file:?} is damaged");
        }
        ensure!(files.len() == count, "place {place}: {files:?}");
        Ok(())
    })
    .await;
}

async fn caprock(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let target = ["--masters", &cluster.addresses(), "--timeout=30secs"];
    command::output(&[arguments, &target[..]].concat()).await
}

/// Creates a project of several chunks, whose file `sums` verifies it.
fn project(cluster: &Cluster) -> Result<PathBuf> {
    let directory = cluster.dir.path().join("project");
    std::fs::create_dir(&directory)?;
    let lines = (0..500_000).map(|number| format!("{number}\n"));
    let data = String::from_iter(lines);
    let sums = format!("{}  data\n", Digest::of(data.as_bytes()));
    std::fs::write(directory.join("data"), data)?;
    std::fs::write(directory.join("sums"), sums)?;
    Ok(directory)
}

/// Submits a job that succeeds only in an intact copy of the project, and deletes the original.
async fn submit(cluster: &Cluster) -> Result<()> {
    let project = project(cluster)?;
    let workspace = format!("--workspace={}", project.display());
    let (name, command) = ("--name=check", "--command=sha256sum -c sums");
    caprock(cluster, &["job", "submit", name, &workspace, command]).await?;
    Ok(std::fs::remove_dir_all(project)?)
}

async fn run_job(cluster: &mut Cluster) -> Result<()> {
    cluster.start_agent(&[])?;
    caprock(cluster, &["job", "wait", "check", "--deadline=90secs"]).await?;
    Ok(())
}

fn tar(directory: &Path, options: &str) -> Result<Vec<u8>> {
    let mut tar = std::process::Command::new("tar");
    let output = tar.args([options, "."]).current_dir(directory).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(output.stdout)
}

#[tokio::test]
async fn accepted_workspace_survives_the_loss_of_a_leader_while_a_follower_was_down() -> Result<()>
{
    let mut cluster = Cluster::start(3, 0).await?;
    let absent = cluster.follower().await;
    cluster.masters[absent].kill();
    submit(&cluster).await?;
    let lost = cluster.leader().await;
    cluster.masters[lost].kill();
    let count = files(&cluster, lost).len();
    ensure!(count > 2 && files(&cluster, 3 - absent - lost).len() == count);
    cluster.masters[absent].start_again()?;
    run_job(&mut cluster).await?;
    holds(&cluster, absent, count).await;
    Ok(())
}

#[tokio::test]
async fn workspace_survives_the_replacement_of_all_masters() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    submit(&cluster).await?;
    for (old, port) in free_ports(3)?.into_iter().enumerate() {
        let (id, address) = (old as u64 + 4, loopback(port));
        let members = cluster.masters.iter().zip(1..).skip(old);
        let members = members.map(|(master, id)| format!("{id}={},", master.address()));
        let quorum = format!("--quorum={}{id}={address}", String::from_iter(members));
        let master = cluster.launcher().master(id, address).args([quorum]);
        cluster.masters.push(Process::launch(master, port)?);
        for [action, member] in [
            ["add".to_owned(), format!("{id}={address}")],
            ["promote".to_owned(), id.to_string()],
            ["remove".to_owned(), (old + 1).to_string()],
        ] {
            let step = ["quorum", action.as_str(), member.as_str()];
            eventually(&action, async || caprock(&cluster, &step).await).await;
        }
        cluster.masters[old].kill();
    }
    cluster.masters.drain(..3);
    run_job(&mut cluster).await
}

#[tokio::test]
async fn damaged_chunks_are_never_served_and_are_fetched_again() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    submit(&cluster).await?;
    let leader = cluster.leader().await;
    let count = files(&cluster, leader).len();
    for place in 0..3 {
        holds(&cluster, place, count).await;
    }
    // Each chunk is intact on one master only.
    for place in 0..3 {
        let mut files = files(&cluster, place);
        files.sort();
        for (_, file) in (files.iter().enumerate()).filter(|(number, _)| number % 3 != place) {
            let mut data = std::fs::read(file)?;
            data[0] ^= 1;
            std::fs::write(file, data)?;
        }
    }
    run_job(&mut cluster).await?;
    // A master checks all its files after a start.
    for place in 0..3 {
        cluster.masters[place].stop().await;
        cluster.masters[place].start_again()?;
        holds(&cluster, place, count).await;
    }

    // An upload repairs the followers from the leader, and all masters from the client.
    let leader = cluster.leader().await;
    let uploader = Uploader::new(&cluster.masters[leader], "user=a");
    let sent = chunks(0..1, 100 * KB);
    uploader.upload(&sent).await?;
    for spared in [Some(leader), None] {
        for place in (0..3).filter(|it| Some(*it) != spared) {
            holds(&cluster, place, count + 1).await;
            let name = Digest::of(&sent[0]).to_string();
            let file = files(&cluster, place)
                .into_iter()
                .find(|it| it.ends_with(&name));
            std::fs::write(file.context("no file")?, [9; 100 * KB])?;
        }
        let missing = uploader.count_missing(&sent).await?;
        ensure!(missing == usize::from(spared.is_none()), "{missing}");
        for chunk in &sent[..missing] {
            expect(uploader.put(chunk).await, 200, "")?;
        }
        expect(uploader.commit(&sent).await, 200, "")?;
    }
    for place in 0..3 {
        holds(&cluster, place, count + 1).await;
    }
    Ok(())
}

#[tokio::test]
async fn bodies_pass_through_followers_and_gateways_unchanged() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &["--max-request-body=1MB"]).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let follower = &cluster.masters[cluster.follower().await];
    let project = project(&cluster)?;
    let mut answers = Vec::new();
    for (door, query, options) in [(follower, "user=a", "-c"), (&gateway, "user=b", "-cz")] {
        let uploader = Uploader::new(door, query);
        // These look like UTF-8 and UTF-16 with a byte-order mark, and like deeply nested JSON.
        let marked = [b"\xef\xbb\xbfa".to_vec(), b"\xff\xfea\0".to_vec()];
        uploader.upload(&marked).await?;
        uploader.upload(&[vec![b'['; 2 * MB]]).await?;
        let archive = tar(&project, options)?;
        answers.push(uploader.send("POST /trees", &archive).await);
        let truncated = &archive[..archive.len() / 2];
        expect(uploader.send("POST /trees", truncated).await, 400, "tar")?;
    }
    ensure!(
        answers[0].0 == 200 && answers[0] == answers[1],
        "{answers:?}"
    );

    let uploader = Uploader::new(follower, "user=a");
    let request = format!("PUT /chunks/{}", Digest::of(b"one"));
    expect(uploader.send(&request, b"other").await, 400, "digest")?;
    expect(uploader.commit(&[b"one".to_vec()]).await, 409, "missing")
}

#[tokio::test]
async fn team_cannot_detect_use_or_crowd_out_the_chunks_of_another() -> Result<()> {
    let flags = ["--max-store-size=2MB", "--max-workspace-size=3MB"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    for team in ["shop", "blog"] {
        let create = ["team", "create", team, "--users=nobody"];
        caprock(&cluster, &create).await?;
    }
    let [shop, blog] = ["team=shop", "team=blog"].map(|it| Uploader::new(&cluster.masters[0], it));
    let secret = chunks(0..2, 100 * KB);
    shop.upload(&secret).await?;
    ensure!(shop.count_missing(&secret).await? == 0);
    ensure!(blog.count_missing(&secret).await? == 2);
    expect(blog.commit(&secret).await, 409, "missing")?;
    let disguised = Uploader::new(&cluster.masters[0], "user=team:shop");
    expect(disguised.missing(&secret).await, 400, "user")?;

    let (large, medium) = (chunks(0..4, MB), chunks(0..5, MB / 2));
    expect(blog.missing(&large).await, 413, "max-workspace-size")?;
    expect(blog.missing(&medium).await, 507, "max-store-size")?;
    // Single bytes that no commit ever names fill the share too.
    let mut accepted = 0;
    while accepted < u8::MAX && blog.put(&[accepted]).await.0 == 200 {
        accepted += 1;
    }
    ensure!((100..=128).contains(&accepted), "{accepted}");
    shop.upload(&chunks(2..4, 100 * KB)).await
}

#[tokio::test]
async fn cleaned_trees_and_abandoned_uploads_are_deleted() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    submit(&cluster).await?;
    run_job(&mut cluster).await?;
    let uploader = Uploader::new(&cluster.masters[0], "user=a");
    expect(uploader.put(&[0; 100 * KB]).await, 200, "")?;
    expect(uploader.put(b"abandoned").await, 200, "")?;
    caprock(&cluster, &["job", "clean", "check"]).await?;
    holds(&cluster, 0, 1).await;
    caprock(&cluster, &["settings", "set", "store-retention", "1secs"]).await?;
    eventually("a store without files or packs", async || {
        let left = files_and_packs(&cluster, 0);
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn writes_stop_before_the_log_runs_short_of_space() -> Result<()> {
    let disk = SmallDisk::new(96)?;
    let data_dir = format!("--data-dir={}/master", disk.path().display());
    let mut cluster = Cluster::start_with(1, 0, &["--max-store-size=1GB"]).await?;
    let master = &mut cluster.masters[0];
    master.kill();
    master.set_flag(&data_dir);
    master.start_again()?;
    let uploader = Uploader::new(master, "user=a");
    let mut answers = Vec::new();
    while answers.last().is_none_or(|(status, _)| *status == 200) {
        answers.push(uploader.put(&vec![answers.len() as u8; 2 * MB]).await);
    }
    ensure!((2..=25).contains(&answers.len()), "{answers:?}");
    expect(answers.pop().context("no answer")?, 507, "for the log")?;
    caprock(&cluster, &["job", "submit", "--command=true"]).await?;
    ensure!(!cluster.masters[0].log().contains("suspend"));

    // Without its log, the master would form a new cluster, which needs none of these chunks.
    let master = &mut cluster.masters[0];
    master.kill();
    let log = disk.path().join("master/raft");
    std::fs::remove_dir_all(&log)?;
    master.start_again()?;
    ensure!(!master.ended().await.success() && !log.exists());
    ensure!(master.log().contains("of another cluster"), master.log());
    Ok(())
}

#[tokio::test]
async fn memory_does_not_grow_with_what_a_master_stores_and_serves() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let (leader, absent) = (cluster.leader().await, cluster.follower().await);
    cluster.masters[absent].kill();
    let directory = cluster.dir.path().join("large");
    std::fs::create_dir(&directory)?;
    let mut random = File::open("/dev/urandom")?.take(200 * MB as u64);
    std::io::copy(&mut random, &mut File::create(directory.join("data"))?)?;
    let archive = tar(&directory, "-c")?;
    let before = cluster.masters[leader].usage()?.resident_mb;
    let uploader = Uploader::new(&cluster.masters[leader], "user=a");
    expect(uploader.send("POST /trees", &archive).await, 200, "")?;
    cluster.masters[absent].start_again()?;
    eventually("the copy of the absent master", async || {
        let [own, all] = [absent, leader].map(|place| files(&cluster, place).len());
        (own == all).then_some(()).ok_or(own)
    })
    .await;
    for master in &cluster.masters {
        let growth = master.usage()?.resident_mb - before;
        ensure!(growth < 70.0, "{growth} MB");
    }
    Ok(())
}
