//! Resolves the tag `latest` once for each batch job.
//!
//! Batch jobs store their image under a name of their own. A service that restarts therefore finds
//! the image that it had, and never starts a new version on old data.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::PullError;
use crate::readers::Readers;
use crate::store::Record;
use crate::{Error, Image, Images, Name, Request};

/// Follows the name in the store. A reference cannot contain a space.
pub const SUFFIX: &str = " batch";
/// How long a job waits for the registry's answer if the agent has a copy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of jobs that are remembered. A forgotten one asks the registry again.
const JOBS_MAX: usize = 1_000;

/// A job, and the image that it has got.
type Pin = (String, Arc<Record>);

/// The images of recent batch jobs, least recently used first.
#[derive(Debug, Clone, Default)]
pub struct Pins(Arc<Mutex<VecDeque<Pin>>>);

impl Pins {
    fn get(&self, job: &str) -> Option<Arc<Record>> {
        let mut pins = self.0.lock();
        let at = pins.iter().rposition(|(other, _)| other == job)?;
        let pin = pins.remove(at)?;
        pins.push_back(pin.clone());
        Some(pin.1)
    }

    fn set(&self, job: String, record: Arc<Record>) {
        let mut pins = self.0.lock();
        pins.retain(|(other, _)| *other != job);
        if pins.len() == JOBS_MAX {
            pins.pop_front();
        }
        pins.push_back((job, record));
    }
}

impl Images {
    /// Returns the image that `latest` named when this agent started the first task of a job.
    pub(crate) async fn provide_latest(
        &self,
        (request, job): (&Request, &str),
        name: &Name,
        progress: &(impl Fn(&str) + Send + Sync),
    ) -> Result<Image, Error> {
        let (store, key) = (&self.puller.store, self.key(name));
        let team = Readers::team(request.team.as_deref());
        let (pin, batch_key) = (format!("{job} {key}"), format!("{key}{SUFFIX}"));
        if let Some(record) = self.pins.get(&pin)
            && let Some(leases) = store.leases(&record, &team)
        {
            return Ok(Image::new(store, Record::clone(&record), leases));
        }
        let copy = self.stored(&batch_key, &team);
        let copy = copy.or_else(|| self.stored(&key, &team));
        let timeout = ANSWER_TIMEOUT.min(self.puller.settings.stall_timeout);
        let timeout = copy.is_some().then_some(timeout);
        let pulled = self.pull(request, name, batch_key, timeout, progress).await;
        let image = match (pulled, copy) {
            (Err(Error::Pull { source, .. }), Some(copy)) if source.is_outage() => {
                progress(&format!(
                    "Using the agent's copy of {name}, because the registry is unavailable: \
                     {source}"
                ));
                copy
            }
            (pulled, _) => pulled?,
        };
        // A service can then start during an outage of the registry.
        if self.stored(&key, &team).is_none() {
            self.store_as(key, &image, name)?;
        }
        self.pins.set(pin, Arc::clone(&image.record));
        Ok(image)
    }

    /// Makes an image that was just pulled the copy of batch jobs too, if they have one.
    pub(crate) fn update_batch_copy(&self, image: &Image, name: &Name) -> Result<(), Error> {
        let key = format!("{}{SUFFIX}", image.record.name);
        if self.stored(&key, &image.record.readers).is_some() {
            self.store_as(key, image, name)?;
        }
        Ok(())
    }

    fn store_as(&self, key: String, image: &Image, name: &Name) -> Result<(), Error> {
        let record = Record {
            name: key,
            ..Record::clone(&image.record)
        };
        let kept = self.puller.store.keep(record);
        kept.map_err(|error| Error::Pull {
            name: name.to_string(),
            source: Arc::new(PullError::from(error)),
        })
    }
}
