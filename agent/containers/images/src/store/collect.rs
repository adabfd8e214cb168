//! Deletes unused images, and the layers that no remaining image has.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::{State, Store, id, id_of, remove};

/// The result of a garbage collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Collected {
    pub images: usize,
    pub layers: usize,
    pub bytes: u64,
}

impl Store {
    /// Deletes all images except those that are in use, were used recently or match `keep`.
    pub fn collect(
        &self,
        in_use: impl FnOnce() -> io::Result<BTreeSet<PathBuf>>,
        unused_for: Duration,
        keep: impl Fn(&str) -> bool,
    ) -> io::Result<Collected> {
        let _alone = self.collecting.lock();
        // `in_use` may miss a launch that completes while it runs, so track released leases.
        self.state.lock().released = Some(HashSet::new());
        let in_use = in_use();
        // Pulls and launches lease layers under this lock, so none can be deleted while they use
        // it.
        let mut state = self.state.lock();
        let mut needed = state.released.take().unwrap_or_default();
        let in_use = in_use?;
        let in_use = in_use.iter().filter_map(|dir| id_of(dir));
        needed.extend(in_use.map(str::to_owned));
        let mut collected = Collected::default();
        let mut renamed = Vec::new();
        let leased = state.layers.iter().filter(|(_, layer)| layer.leases > 0);
        needed.extend(leased.map(|(id, _)| id.clone()));
        for name in unneeded(&state, &needed, unused_for, keep) {
            remove(&self.image_file(&name))?;
            state.images.remove(&name);
            collected.images += 1;
        }
        let kept = state.images.values().flat_map(|kept| &kept.record.layers);
        needed.extend(kept.map(id));
        let all: Vec<String> = state.layers.keys().cloned().collect();
        for id in all.into_iter().filter(|id| !needed.contains(id)) {
            let path = self.layers.join(&id);
            // Removing the metadata first marks the layer as incomplete.
            remove(&path.with_extension("json"))?;
            let gone = self.layers.join(self.fresh());
            match fs::rename(&path, &gone) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                moved => moved.map(|()| renamed.push(gone))?,
            }
            if let Some(layer) = state.layers.remove(&id) {
                collected.layers += 1;
                collected.bytes += layer.metadata.bytes;
            }
        }
        drop(state);
        for path in renamed {
            remove(&path)?;
        }
        Ok(collected)
    }
}

/// Returns the images to delete. An image whose layers are all in use is kept, because it costs no
/// space.
fn unneeded(
    state: &State,
    in_use: &HashSet<String>,
    unused_for: Duration,
    keep: impl Fn(&str) -> bool,
) -> Vec<String> {
    let now = SystemTime::now();
    let old = |used: SystemTime| now.duration_since(used).is_ok_and(|age| age >= unused_for);
    let images = state.images.iter().filter(|(name, kept)| {
        let layers = &kept.record.layers;
        let busy = !layers.is_empty() && layers.iter().all(|layer| in_use.contains(&id(layer)));
        old(kept.used) && !busy && !keep(name)
    });
    images.map(|(name, _)| name.clone()).collect()
}
