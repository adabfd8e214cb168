//! Reads jobs from this member's own registry, without the runner.

use std::sync::Arc;
use std::time::Duration;

use caprock_job_runner::{Jobs, View};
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
pub(super) struct Cache(Arc<Mutex<Option<Cached>>>);

type Cached = (LogIndex, Arc<View>);

impl Cache {
    /// Returns the jobs of this registry or of a later one.
    pub async fn get(&self, registry: Arc<Registry>) -> anyhow::Result<Arc<View>> {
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
                None => {
                    let jobs = Jobs::last_known(now, &registry)?;
                    (applied, Arc::new(View::new(now, jobs, None)))
                }
            };
            Ok(Arc::clone(&cached.insert(copy).1))
        });
        work.await?
    }
}
