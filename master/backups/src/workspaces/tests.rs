//! Tests how files of workspaces share their chunks, and how they fail.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use caprock_model::tree::Chunk;
use futures::FutureExt;

use super::*;

const SIZE: usize = 10_000;
const DAY: Duration = Duration::from_secs(86_400);

/// A store and a directory of backups. Each letter stands for a chunk.
struct Site {
    dir: tempfile::TempDir,
    chunks: BTreeMap<ChunkName, Bytes>,
    /// The most that one workspace may add.
    room: u64,
}

impl Site {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            chunks: BTreeMap::new(),
            room: u64::MAX,
        }
    }

    fn put(&mut self, owner: &str, data: Vec<u8>) -> Digest {
        let digest = Digest::of(&data);
        self.chunks.insert((owner.to_owned(), digest), data.into());
        digest
    }

    fn tree(&mut self, owner: &str, letters: &str) -> TreeRecord {
        let chunks = letters.bytes().map(|letter| Chunk {
            digest: self.put(owner, vec![letter; SIZE]),
            size: SIZE as u32,
        });
        let manifest = Manifest {
            chunks: chunks.collect(),
        };
        self.put(owner, manifest.encode());
        let record = serde_json::json!({"owner": owner, "id": manifest.id(), "size": 1});
        serde_json::from_value(record).unwrap()
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    /// Writes a backup after the one with the previous number. Returns how many chunks its own file
    /// has, and how many trees are unsaved.
    async fn save(&self, number: u32, trees: &[&TreeRecord]) -> (u64, usize) {
        let plan = Plan {
            path: self.path(number),
            trees: trees.iter().map(|it| TreeRecord::clone(it)).collect(),
            previous: Some(self.path(number - 1)),
            shared_for: DAY,
        };
        let room = self.room;
        let admit: Admit = Box::new(move |bytes| {
            ensure!(bytes <= room, "full");
            Ok(())
        });
        let fetch = |name: ChunkName| {
            let found = self.chunks.get(&name).cloned();
            std::future::ready(found.ok_or_else(|| anyhow!("absent"))).boxed()
        };
        let unsaved = save(plan, admit, &fetch).await.unwrap();
        let size = fs::metadata(self.path(number)).unwrap().len();
        (size / SIZE as u64, unsaved.len())
    }

    fn verify(&self, number: u32, tree: &TreeRecord) -> anyhow::Result<()> {
        verify(&Catalog::open(&self.path(number)), tree)
    }
}

#[tokio::test]
async fn backups_share_chunks_until_most_of_a_file_is_outdated() {
    let mut site = Site::new();
    let [first, edited, other] = ["abcd", "abce", "axyz"].map(|it| site.tree("ann", it));
    assert_eq!(site.save(1, &[&first]).await, (4, 0));
    assert_eq!(site.save(2, &[&first]).await, (0, 0));
    assert_eq!(site.save(3, &[&edited]).await, (1, 0));
    assert_eq!(earlier_files(&site.path(3)).unwrap(), [site.path(1)]);
    site.verify(3, &edited).unwrap();
    assert_eq!(site.save(4, &[&other]).await, (4, 0));
    assert!(earlier_files(&site.path(4)).unwrap().is_empty());

    fs::remove_file(site.path(1)).unwrap();
    site.verify(4, &other).unwrap();
    let error = site.verify(3, &edited).unwrap_err().to_string();
    assert!(error.contains(site.path(1).to_str().unwrap()), "{error}");
}

#[tokio::test]
async fn damaged_chunk_is_detected_and_saved_again() {
    let mut site = Site::new();
    let tree = site.tree("ann", "abcd");
    site.save(1, &[&tree]).await;
    let mut bytes = fs::read(site.path(1)).unwrap();
    let at = bytes.windows(64).position(|it| it == [b'c'; 64]).unwrap();
    bytes[at + 100] = 0;
    fs::write(site.path(1), &bytes).unwrap();
    assert!(site.verify(1, &tree).is_err());
    assert_eq!(site.save(2, &[&tree]).await, (1, 0));
    assert_eq!(site.save(3, &[&tree]).await, (0, 0));
    site.verify(3, &tree).unwrap();

    fs::write(site.path(1), &bytes[..bytes.len() / 2]).unwrap();
    let error = site.verify(3, &tree).unwrap_err().to_string();
    assert!(error.contains("truncated"), "{error}");
}

#[tokio::test]
async fn workspace_that_is_absent_or_too_large_does_not_affect_the_others() {
    let mut site = Site::new();
    let [absent, large, small] = ["a", "bcde", "f"].map(|it| site.tree("ann", it));
    let same_of_another_owner = site.tree("bob", "f");
    site.chunks.retain(|_, data| data[..] != [b'a'; SIZE]);
    site.room = 2 * SIZE as u64;
    let trees = [&absent, &large, &small, &same_of_another_owner];
    assert_eq!(site.save(1, &trees).await, (2, 2));
    let verified = trees.map(|tree| site.verify(1, tree).is_ok());
    assert_eq!(verified, [false, false, true, true]);
}

#[tokio::test]
async fn old_file_is_not_relied_on() {
    let mut site = Site::new();
    let tree = site.tree("ann", "ab");
    site.save(1, &[&tree]).await;
    let file = fs::File::open(site.path(1)).unwrap();
    file.set_modified(SystemTime::now() - DAY).unwrap();
    assert_eq!(site.save(2, &[&tree]).await, (2, 0));
}
