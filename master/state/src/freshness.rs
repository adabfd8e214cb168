//! Tracks when this member's state was last known to be current, which `Caprock-Age-Ms` and DNS
//! depend on. The time is also stored, so that a member that restarts without reaching a leader
//! counts the time for which it was down.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_model::{DurationMs, Millis};
use caprock_process::atomic_file::{self, Survives};
use caprock_process::clock;
use caprock_quorum::staleness::Backlog;

use crate::config::MasterConfig;
use crate::machine::{Leading, RegistryStore};
use crate::published::Published;

/// The file in the data directory. It is not synced, because losing it only overstates the age.
const FILE: &str = "last-current";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a sample waits for the leader. It is too short to look like a pause.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(400);
const STORE_INTERVAL: Duration = Duration::from_secs(5);

/// The state up to this index was current at this wall-clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    wall: Millis,
    index: u64,
}

impl Mark {
    fn read(path: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(path).ok()?;
        let (wall, index) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(Self {
            wall: Millis(wall.parse::<i64>().ok().filter(|ms| *ms >= 0)?),
            index: index.parse().ok()?,
        })
    }

    fn write(self, path: &Path) -> io::Result<()> {
        let text = format!("{} {}\n", self.wall.0, self.index);
        atomic_file::replace(path, text.as_bytes(), Survives::ProcessCrash)
    }

    /// Returns the age of the mark, unless the clock has been set back to before it.
    fn age(self, wall: Millis) -> Option<DurationMs> {
        (self.wall <= wall).then(|| wall.since(self.wall))
    }
}

/// What is needed to track the age of the state.
#[derive(Debug)]
pub struct Freshness {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
}

/// Returns when the member in this directory was last known to be current, by the steady clock, and
/// the index that it had applied.
pub fn stored(data_dir: &Path) -> Option<(Millis, u64)> {
    let mark = Mark::read(&data_dir.join(FILE))?;
    Some((before_now(mark.age(clock::wall())?.0), mark.index))
}

/// Runs until it is dropped.
pub async fn run(freshness: Arc<Freshness>) {
    let path = freshness.config.data_dir.join(FILE);
    let stored = Mark::read(&path);
    tokio::join!(sample(&freshness, stored), store(&freshness, path));
}

async fn sample(freshness: &Freshness, stored: Option<Mark>) {
    let stored_at = stored.and_then(|mark| Some(before_now(mark.age(clock::wall())?.0)));
    let mut leadership = freshness.store.leadership();
    let Freshness {
        store, published, ..
    } = freshness;
    let (mut backlog, mut previous) = (Backlog::default(), None);
    loop {
        let now = clock::now();
        published.evidence().tick(now, published.age_ms());
        // After a restart, the member may have applied less than its previous process had.
        if let (Some(mark), Some(at)) = (stored, stored_at)
            && published.registry().applied() >= mark.index
        {
            published.note_current(at);
        }
        if let Some(as_of) = store.current_as_of()
            && previous.replace(as_of) < Some(as_of)
        {
            let has_lease = store.leads() && store.has_quorum_lease();
            if backlog.trusts_message(now, store.readiness().is_ok()) || has_lease {
                published.note_current(now - DurationMs(as_of.elapsed().as_millis() as i64));
            } else if let Ok(Ok(_)) =
                tokio::time::timeout(CONFIRM_TIMEOUT, store.ensure_current()).await
            {
                backlog.clear();
                published.note_current(now);
            }
        }
        // A new leader is current immediately.
        if let Ok(Err(_)) = tokio::time::timeout(SAMPLE_INTERVAL, leadership.changed()).await {
            return;
        }
    }
}

async fn store(freshness: &Freshness, path: PathBuf) {
    loop {
        let recent = known_age_ms(freshness).filter(|ms| *ms < STORE_INTERVAL.as_millis() as i64);
        let index = {
            let registry = freshness.published.registry();
            registry.cluster_id().map(|_| registry.applied())
        };
        let (Some(age_ms), Some(index)) = (recent, index) else {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            continue;
        };
        let wall = Millis(clock::wall().0 - age_ms);
        let mark = Mark { wall, index };
        // The previous mark stays until a restart would reach the state of this one.
        while freshness.store.recoverable_index().0 < index {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        let path = path.clone();
        let written = tokio::task::spawn_blocking(move || mark.write(&path)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
            tracing::debug!(%error, "cannot store when this member was last current");
        }
        tokio::time::sleep(STORE_INTERVAL).await;
    }
}

/// Returns the time since this process last knew that it was current.
fn known_age_ms(freshness: &Freshness) -> Option<i64> {
    let age = freshness.store.current_as_of()?.elapsed();
    // The store also believes messages that have waited in a socket.
    let age_ms = age.as_millis().max(freshness.published.age_ms().into());
    age_ms.try_into().ok()
}

fn before_now(ms: i64) -> Millis {
    Millis(clock::now().0.saturating_sub(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_future_mark_gives_no_age() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let (wall, index) = (Millis(1_000), 75);
        Mark { wall, index }.write(&path).unwrap();
        let mark = Mark::read(&path).unwrap();
        assert_eq!(mark, Mark { wall, index });
        assert_eq!(mark.age(Millis(1_400)), Some(DurationMs(400)));
        assert_eq!(mark.age(Millis(999)), None);
        for damaged in ["", "1000 7", "\0\0\0\n", "-9223372036854775808 1\n"] {
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(Mark::read(&path), None, "{damaged:?}");
        }
    }
}
