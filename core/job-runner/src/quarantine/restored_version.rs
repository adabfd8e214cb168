//! Says what starts when an operator gives up the lost version of a service.

use caprock_jobs::JobId;
use caprock_jobs::record::{Key, Stored, VolumeBindingRecord};
use caprock_registry::Registry;

use crate::job::{Job, Version};
use crate::task::volumes;

/// The number of volumes that are named.
const VOLUMES_NAMED: usize = 3;

/// Names the restored version, and the existing volumes on which it would start.
pub(super) fn describe(registry: &Registry, id: JobId) -> Option<String> {
    let mut job = Job::decode(registry.job_record(&Key::Job(id).text())?).ok()?;
    for (key, value) in registry.job_records_under(&format!("version/{id}/")) {
        if let Some(Key::Version(_, number)) = Key::parse(key) {
            job.history.insert(number, Version::decode(value).ok()?);
        }
    }
    let (number, spec) = job.restored_definition()?;
    let age = if number < job.version {
        "the older "
    } else {
        ""
    };
    let image = spec.image.as_ref().map(|it| format!(" ({it})"));
    let mut text = format!("{age}version {number}{}", image.unwrap_or_default());
    // After a lost move to another team, the volumes have the job's current name.
    let (service, mut found) = (job.spec.qualified_name(), Vec::new());
    for (key, value) in registry.job_records_under(&format!("claim/{service}/")) {
        if let Some(Key::VolumeBinding(_, index)) = Key::parse(key)
            && index.0 < spec.count
        {
            let binding: VolumeBindingRecord = serde_json::from_slice(value).ok()?;
            let ids = spec.persistent_volumes();
            let ids = ids.map(|(_, name, _)| volumes::id(&service, index, name));
            found.extend(ids.map(|id| format!("{id} of {}", binding.hostname)));
        }
    }
    if !found.is_empty() {
        let noun = if found.len() == 1 {
            "volume"
        } else {
            "volumes"
        };
        let more = found.split_off(found.len().min(VOLUMES_NAMED)).len();
        text = format!("{text} on the {noun} {}", found.join(", "));
        if more > 0 {
            text = format!("{text} and {more} more");
        }
        text += ", whose data a newer version may have converted";
    }
    Some(text)
}
