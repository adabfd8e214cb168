//! Keeps the store from taking the space or the speed that the Raft log needs on the same disk.

use caprock_model::DurationMs;

/// This leaves space for a snapshot of the largest state, and for the compaction of the log.
const FLOOR_BYTES_MAX: u64 = 2 << 30;
const FLOOR_FILES_MAX: u64 = 50_000;
const REST_MAX_MS: i64 = 1_000;

/// The limit of a cluster that has a bucket and has set none.
pub const BUCKET_LIMIT: u64 = 1 << 40;

/// The file system of a master's store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// It is zero if the file system has no limit on files.
    pub total_files: u64,
    pub free_files: u64,
}

impl Disk {
    /// Returns how much the store may still write. It leaves 2 GB free, or half of a smaller disk.
    /// A member stops at 128 MB or a fifth, and resumes at twice that.
    pub fn writable(self) -> u64 {
        if self.free_files < FLOOR_FILES_MAX.min(self.total_files / 4) {
            return 0;
        }
        let floor = FLOOR_BYTES_MAX.min(self.total_bytes / 2);
        self.free_bytes.saturating_sub(floor)
    }
}

/// Returns the limit of a cluster that has set none. It takes the size of each master's disk, and
/// the space that the store has or may still take there.
///
/// Every master holds every chunk, so the smallest disk decides. If other data fills the disks, the
/// limit shrinks until all owners together fit on a majority. Otherwise one owner could reach the
/// floor within its share, and leave nothing to the others.
pub fn default_limit(disks: &[(u64, u64)]) -> u64 {
    let smallest = disks.iter().map(|(size, _)| *size).min().unwrap_or(0);
    let mut spaces = Vec::from_iter(disks.iter().map(|(_, space)| *space));
    spaces.sort_unstable();
    let of_majority = spaces.iter().rev().nth(disks.len() / 2);
    (smallest / 4).min(of_majority.map_or(0, |space| space / 3 * 2))
}

/// Returns how long a writer rests after a write that took this long, given the latency of the
/// log's recent syncs. The slower the log has become, the more of the disk's time it gets.
pub fn rest(write: DurationMs, log_sync: DurationMs) -> DurationMs {
    let factor = match log_sync.0 {
        ..20 => 0,
        20..100 => 1,
        _ => 3,
    };
    DurationMs(write.0.saturating_mul(factor).clamp(0, REST_MAX_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn disk(total_bytes: u64, free_bytes: u64) -> Disk {
        Disk {
            total_bytes,
            free_bytes,
            ..Disk::default()
        }
    }

    #[test]
    fn writes_stop_above_the_space_at_which_a_member_resumes() {
        for total in [50, 640, 1_000, 4_000, 1_000_000].map(|it| it * MB) {
            let resumes_at = 2 * (128 * MB).min(total / 5);
            assert_eq!(disk(total, resumes_at + MB).writable(), 0, "{total}");
            assert!(disk(total, total).writable() >= total / 2, "{total}");
        }
    }

    #[test]
    fn last_inodes_are_left_to_the_log() {
        let with = |free_files| Disk {
            total_files: 1_000,
            free_files,
            ..disk(100 * MB, 100 * MB)
        };
        assert_eq!([249, 250].map(|it| with(it).writable()), [0, 50 * MB]);
    }

    #[test]
    fn default_limit_follows_the_smallest_disk() {
        assert_eq!(default_limit(&[(800, 700), (400, 300), (900, 800)]), 100);
    }

    #[test]
    fn default_limit_fits_into_the_space_that_a_majority_has_left() {
        assert_eq!(default_limit(&[(400, 0), (400, 300), (400, 300)]), 100);
        assert_eq!(default_limit(&[(400, 0), (400, 60), (400, 300)]), 40);
    }

    #[test]
    fn writers_rest_only_while_the_log_is_slow() {
        let after = |write, sync| rest(DurationMs(write), DurationMs(sync)).0;
        assert_eq!([after(8, 2), after(8, 30), after(8, 200)], [0, 8, 24]);
        assert_eq!(after(60_000, 200), REST_MAX_MS);
    }
}
