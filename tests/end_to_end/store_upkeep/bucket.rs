//! The store in a bucket of SeaweedFS, or of a stand-in with faults. Each test has a network with
//! nothing but loopback.

mod stand_in;

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::Context;
use caprock_local_cluster::{Process, Spec};
use caprock_tests::cluster::{free_ports, test_dir};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::own_machines::with_own_processes;
use stand_in::StandIn;

const KEY_ID: &str = "AKIDOFTHETEST";
const SECRET: &str = "secret-of-the-test";
const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];

fn program() -> Option<String> {
    let path = std::env::var("CAPROCK_TEST_SEAWEEDFS").ok();
    if path.is_none() {
        caprock_process::prerequisites::skip(
            "CAPROCK_TEST_SEAWEEDFS is not set; script/test installs SeaweedFS",
        );
    }
    path
}

/// A server with the bucket `trees`.
struct Seaweed {
    process: Process,
    /// The HTTP port and the gRPC port of each of the servers.
    ports: Vec<u16>,
    _dir: TempDir,
}

impl Seaweed {
    async fn start(program: &str) -> Result<Self> {
        let (dir, ports) = (test_dir()?, free_ports(2 * SERVERS.len())?);
        let keys = json!([{"accessKey": KEY_ID, "secretKey": SECRET}]);
        let identity = json!({"name": "caprock", "credentials": keys, "actions": ["Admin"]});
        let config = json!({"identities": [identity]});
        fs::write(dir.path().join("s3.json"), config.to_string())?;
        let flags = "server -dir=/tmp -ip=127.0.0.1 -master.telemetry=false -master.peers=none \
             -master.volumeSizeLimitMB=64 -volume.max=20 -volume.minFreeSpace=0 -s3 \
             -s3.config=/tmp/s3.json -s3.port.iceberg=0";
        let mut arguments = Vec::from_iter(flags.split(' ').map(str::to_owned));
        for (server, [http, grpc]) in SERVERS.iter().zip(ports.as_chunks::<2>().0) {
            arguments.push(format!("-{server}.port={http}"));
            arguments.push(format!("-{server}.port.grpc={grpc}"));
        }
        let mut spec = Spec {
            name: "seaweedfs".to_owned(),
            program: program.into(),
            arguments,
            environment: Vec::new(),
            log: dir.path().join("seaweedfs.log"),
            own_group: false,
        };
        // Its sockets are in /tmp and named after its ports, which another test's network has too.
        let private = r#"mount --bind "$0" /tmp && exec "$@""#;
        let directory = dir.path().display().to_string();
        spec.wrap(&["unshare", "--mount", "sh", "-c", private, &directory]);
        let server = Self {
            process: spec.start()?,
            ports,
            _dir: dir,
        };
        eventually("the bucket", async || server.request("PUT", "trees")).await;
        Ok(server)
    }

    fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[6])
    }

    fn request(&self, method: &str, path: &str) -> Result<String> {
        let answer = Command::new("curl")
            .args(["--silent", "--fail-with-body", "--max-time", "5"])
            .args(["--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["--user", &format!("{KEY_ID}:{SECRET}"), "--request", method])
            .arg(format!("{}/{path}", self.endpoint()))
            .output()?;
        let text = String::from_utf8(answer.stdout)?;
        ensure!(answer.status.success(), "{}: {text}", answer.status);
        Ok(text)
    }

    /// Returns the number of projects below a prefix.
    fn projects(&self, prefix: &str) -> Result<u64> {
        let listing = self.request("GET", &format!("trees?list-type=2&prefix={prefix}"))?;
        let mut total = 0;
        for rest in listing.split("<Size>").skip(1) {
            total += rest.split_once('<').context("no size")?.0.parse::<u64>()?;
        }
        Ok(total / PROJECT_BYTES)
    }

    async fn holds(&self, prefix: &str, projects: u64) {
        eventually("the chunks in the bucket", async || {
            let found = self.projects(prefix)?;
            ensure!(found == projects, "{prefix} has {found}");
            Ok(())
        })
        .await;
    }

    async fn set_credentials(&self, cluster: &Cluster, secret: &str) -> Result<()> {
        let file = path(cluster, "bucket.json");
        let credentials = json!({
            "endpoint": self.endpoint(), "region": "us-east-1",
            "access_key_id": KEY_ID, "secret_access_key": secret,
        });
        fs::write(&file, credentials.to_string())?;
        succeeds(cluster, &format!("settings set store-credentials {file}")).await;
        Ok(())
    }
}

async fn refusal(cluster: &Cluster, command: &str) -> Result<String> {
    let command = format!("{command} --masters {}", cluster.addresses());
    failure(&Vec::from_iter(command.split(' '))).await
}

#[test]
fn chunks_move_into_a_bucket_and_back_and_jobs_run_through_its_outage() -> Result<()> {
    let name =
        "store_upkeep::bucket::chunks_move_into_a_bucket_and_back_and_jobs_run_through_its_outage";
    let Some(program) = program() else {
        return Ok(());
    };
    with_own_processes(name, async {
        let (server, cluster) = tokio::join!(Seaweed::start(&program), Cluster::start(3, 0));
        let (mut server, mut cluster) = (server?, cluster?);
        submit(&cluster, "train").await?;
        disks_hold(&cluster, 1).await;
        let set = "settings set store s3://trees/first";
        let mut shown = refusal(&cluster, set).await?;
        assert!(shown.contains("store-credentials is not set"), "{shown}");
        server.set_credentials(&cluster, "wrong").await?;
        shown += &refusal(&cluster, set).await?;
        assert!(shown.contains("SignatureDoesNotMatch"), "{shown}");
        server.set_credentials(&cluster, SECRET).await?;
        shown += &refusal(&cluster, "settings set store s3://typo").await?;
        assert!(shown.contains("NoSuchBucket"), "{shown}");

        succeeds(&cluster, set).await;
        disks_hold(&cluster, 0).await;
        server.holds("first", 1).await;
        succeeds(&cluster, "settings set store s3://trees/second").await;
        server.holds("second", 1).await;
        let leader = cluster.kill_leader().await;
        cluster.masters[leader].start_again()?;
        cluster.start_agent(&[])?;
        shows(&cluster, "job status train", "succeeded").await;
        shown += &refusal(&cluster, "settings unset store store-credentials").await?;
        assert!(shown.contains("could no longer read"), "{shown}");

        succeeds(&cluster, "settings unset store").await;
        disks_hold(&cluster, 1).await;
        succeeds(&cluster, set).await;
        disks_hold(&cluster, 0).await;
        server.process.kill()?;
        submit(&cluster, "second").await?;
        shows(&cluster, "job status second", "succeeded").await;
        shows(&cluster, "status -o json", "bucket_unusable").await;
        shown += &succeeds(&cluster, "settings show --all").await;
        shown += &succeeds(&cluster, "audit").await;
        shown += &succeeds(&cluster, "cluster events").await;
        for master in &cluster.masters {
            shown += &master.log();
            shown += &wire::get(&master.address(), "/flags").await?.text();
        }
        for secret in [KEY_ID, SECRET, &server.endpoint()] {
            assert!(!shown.contains(secret), "{secret} is in {shown}");
        }
        Ok(())
    })
}

#[test]
fn restored_cluster_reads_the_bucket_and_deletes_only_its_own_chunks() -> Result<()> {
    let name =
        "store_upkeep::bucket::restored_cluster_reads_the_bucket_and_deletes_only_its_own_chunks";
    let Some(program) = program() else {
        return Ok(());
    };
    with_own_processes(name, async {
        let (server, cluster) = tokio::join!(Seaweed::start(&program), Cluster::start(1, 0));
        let (server, mut cluster) = (server?, cluster?);
        server.set_credentials(&cluster, SECRET).await?;
        succeeds(&cluster, "settings set store s3://trees/shared").await;
        submit(&cluster, "train").await?;
        let (file, aside) = (path(&cluster, "nightly"), path(&cluster, "aside"));
        disks_hold(&cluster, 0).await;
        let save = format!("snapshot save {file} --workspaces-file {aside}");
        succeeds(&cluster, &save).await;
        assert_eq!(size_of(Path::new(&aside)) / PROJECT_BYTES, 1);
        submit(&cluster, "newer").await?;
        server.holds("shared", 2).await;

        cluster.masters[0].kill();
        fs::remove_dir_all(store_of(&cluster, 0))?;
        restore(&mut cluster, &file).await?;
        server.holds("shared", 3).await;
        cluster.start_agent(&[])?;
        succeeds(&cluster, "restore resolve --all --yes").await;
        shows(&cluster, "job status train", "succeeded").await;
        let shorten = "settings set store-retention 1secs";
        let refused = refusal(&cluster, shorten).await?;
        ensure!(refused.contains("pass --yes"), "{refused}");
        shows(&cluster, shorten, "results of 1 finished job").await;
        succeeds(&cluster, "settings set store-retention 1secs --yes").await;
        server.holds("shared", 2).await;
        eventually("an empty store", async || {
            let master = cluster.masters[0].address();
            let used = wire::metric(&master, "caprock/store/size_bytes").await?;
            ensure!(used == 0.0, "{used}");
            Ok(())
        })
        .await;
        assert_eq!(server.projects("shared")?, 2);
        Ok(())
    })
}

#[test]
fn files_survive_a_late_deletion_and_an_archive() -> Result<()> {
    let name = "store_upkeep::bucket::files_survive_a_late_deletion_and_an_archive";
    with_own_processes(name, async {
        let (server, mut cluster) = (StandIn::start()?, Cluster::start(3, 0).await?);
        let (file, endpoint) = (path(&cluster, "bucket.json"), &server.endpoint);
        let credentials = json!({
            "endpoint": endpoint, "region": "r", "instance_role": true,
            "metadata_endpoint": endpoint,
        });
        fs::write(&file, credentials.to_string())?;
        succeeds(&cluster, &format!("settings set store-credentials {file}")).await;
        succeeds(&cluster, "settings set store s3://trees/all").await;
        submit(&cluster, "train").await?;
        disks_hold(&cluster, 0).await;

        server.state.lock().delayed = Some(BTreeSet::new());
        succeeds(&cluster, "job cancel train").await;
        succeeds(&cluster, "job clean train").await;
        shows(&cluster, "status", "unused chunks from the bucket").await;
        let leader = cluster.kill_leader().await;
        cluster.masters[leader].start_again()?;
        submit(&cluster, "train").await?;
        disks_hold(&cluster, 0).await;
        {
            let mut state = server.state.lock();
            for name in state.delayed.take().context("no deletions")? {
                state.objects.remove(&name);
            }
        }
        let (file, aside) = (path(&cluster, "nightly"), path(&cluster, "aside"));
        let save = format!("snapshot save {file} --workspaces-file {aside}");
        succeeds(&cluster, &save).await;
        assert_eq!(size_of(Path::new(&aside)) / PROJECT_BYTES, 1);

        {
            let mut state = server.state.lock();
            let chunks = state.objects.keys().filter(|it| it.contains("/owner-"));
            state.archived = chunks.cloned().collect();
        }
        cluster.start_agent(&[])?;
        shows(&cluster, "status", "is archived").await;
        shows(&cluster, "status -o json", "bucket_unreadable").await;
        shows(&cluster, "job status train", "the bucket cannot supply").await;
        submit(&cluster, "train").await?;
        shows(&cluster, "job status train", "succeeded").await;
        disks_hold(&cluster, 0).await;
        let writes = server.state.lock().writes.clone();
        assert_eq!(BTreeSet::from_iter(&writes).len(), writes.len());
        Ok(())
    })
}
