//! Reads jobs from this member's own registry, without the runner.

use std::sync::Arc;
use std::time::Duration;

use caprock_job_runner::Jobs;
use caprock_model::Millis;
use caprock_process::clock;
use caprock_registry::{LogIndex, Registry};
use tokio::sync::Mutex;

/// The time after which a copy is freed.
const LIFETIME: Duration = Duration::from_secs(30);

/// The extension of a request that is answered from this member's last known state.
#[derive(Clone, Copy, Debug)]
pub struct LastKnown {
    pub age_ms: u64,
}

/// The jobs at one log index. Readers share them, because building them parses every record.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<Option<(LogIndex, Jobs)>>>);

impl Cache {
    /// Runs `read` on the jobs of this registry or of a later one.
    pub async fn read<T: Send + 'static>(
        &self,
        registry: Arc<Registry>,
        read: impl FnOnce(&mut Jobs, Millis) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut cached = Arc::clone(&self.0).lock_owned().await;
        if cached.is_none() {
            let cache = Arc::clone(&self.0);
            tokio::spawn(async move {
                tokio::time::sleep(LIFETIME).await;
                *cache.lock().await = None;
            });
        }
        let work = tokio::task::spawn_blocking(move || {
            let (now, applied) = (clock::now(), registry.applied());
            let copy = match cached.take().filter(|(index, _)| *index >= applied) {
                Some(copy) => copy,
                None => (applied, Jobs::last_known(now, &registry)?),
            };
            Ok(read(&mut cached.insert(copy).1, now))
        });
        work.await?
    }
}
