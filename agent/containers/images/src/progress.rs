//! Tracks and formats the progress of a pull.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

#[derive(Debug)]
pub struct Progress {
    name: String,
    layers: usize,
    /// The compressed size of all missing layers.
    bytes: u64,
    layers_done: AtomicUsize,
    bytes_done: AtomicU64,
}

impl Progress {
    pub fn new(name: &str, layers: usize, bytes: u64) -> Self {
        Self {
            name: name.to_owned(),
            layers,
            bytes,
            layers_done: AtomicUsize::new(0),
            bytes_done: AtomicU64::new(0),
        }
    }

    pub fn received(&self, bytes: u64) {
        self.bytes_done.fetch_add(bytes, Relaxed);
    }

    pub fn layer_done(&self) {
        self.layers_done.fetch_add(1, Relaxed);
    }

    /// Returns the bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.bytes_done.load(Relaxed)
    }

    pub fn line(&self) -> String {
        let layer = (self.layers_done.load(Relaxed) + 1).min(self.layers);
        let amount = amount(self.bytes(), self.bytes);
        format!(
            "Pulling {}: layer {layer} of {}, {amount}",
            self.name, self.layers
        )
    }
}

/// Formats a size in the units that `docker pull` uses.
fn amount(done: u64, all: u64) -> String {
    let (unit, name) = if all < 1_000_000 {
        (1000, "kB")
    } else {
        (1_000_000, "MB")
    };
    let rounded = |bytes: u64| (bytes + unit / 2) / unit;
    format!("{} of {} {name}", rounded(done), rounded(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_layer_and_bytes() {
        let progress = Progress::new("busybox:1", 5, 80_400_000);
        assert_eq!(
            progress.line(),
            "Pulling busybox:1: layer 1 of 5, 0 of 80 MB"
        );
        progress.layer_done();
        progress.received(12_345_678);
        assert_eq!(
            progress.line(),
            "Pulling busybox:1: layer 2 of 5, 12 of 80 MB"
        );
        for _ in 0..4 {
            progress.layer_done();
        }
        assert!(progress.line().contains("layer 5 of 5"));
    }
}
