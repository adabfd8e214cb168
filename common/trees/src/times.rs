//! The modification times of a tree. They follow the end of its tar, so that they change no chunk
//! of the content, and a reader of plain tars ignores them.
//!
//! ```text
//!   tar │ the time of each entry │ the number of entries │ MAGIC      (8 bytes each, big-endian)
//! ```

use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustix::fs::{self, AtFlags, Timespec, Timestamps, UTIME_OMIT};

use crate::entry::{MAX_ENTRIES, invalid};

const MAGIC: [u8; 8] = *b"cptimes1";
const FOOTER_BYTES: u64 = 16;
pub(crate) const MAX_BYTES: u64 = 8 * MAX_ENTRIES as u64 + FOOTER_BYTES;
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The clock from which the kernel takes the time of a new file is up to 10 ms behind.
const MARGIN: Duration = Duration::from_millis(20);
/// Keeps two times apart for programs that compare them as floating-point numbers.
const STEP: u64 = 1_000;

/// Nanoseconds since 1970. Zero means that the time is unknown.
pub type Time = u64;

/// Returns the time of an existing file, which is never zero.
pub fn time_of(seconds: i64, nanoseconds: impl TryInto<u64>) -> Time {
    let whole = u64::try_from(seconds).map(|it| it.saturating_mul(SECOND));
    let time = whole.map(|it| it.saturating_add(nanoseconds.try_into().unwrap_or(0)));
    time.unwrap_or(0).max(1)
}

/// The time of each entry of a tree, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times(pub Vec<Time>);

impl Times {
    /// Returns what follows the tar, which is nothing if no time is known.
    pub fn encode(&self) -> Vec<u8> {
        if self.0.iter().all(|time| *time == 0) {
            return Vec::new();
        }
        let numbers = self.0.iter().copied().chain([self.0.len() as u64]);
        numbers.flat_map(u64::to_be_bytes).chain(MAGIC).collect()
    }

    /// Reads the times at the end of some bytes. A tree of an earlier release has none.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (_, words) = bytes.as_rchunks::<8>();
        let [before @ .., count, MAGIC] = words else {
            return Ok(Self::default());
        };
        let count = usize::try_from(u64::from_be_bytes(*count)).ok();
        let start = count.and_then(|it| before.len().checked_sub(it));
        let times = before[start.ok_or_else(damaged)?..].iter().copied();
        Ok(Self(times.map(u64::from_be_bytes).collect()))
    }

    /// Reads the times of a tree of this size, and none of its content. It only seeks forwards.
    pub fn read(tree: &(impl Read + Seek + Clone), size: u64) -> io::Result<Self> {
        let end = |bytes: u64| -> io::Result<Vec<u8>> {
            let (mut tree, mut end) = (tree.clone(), Vec::new());
            tree.seek(SeekFrom::Current(size.saturating_sub(bytes).cast_signed()))?;
            tree.take(bytes).read_to_end(&mut end)?;
            Ok(end)
        };
        let footer = end(FOOTER_BYTES)?;
        let [count, MAGIC] = footer.as_chunks::<8>().0 else {
            return Ok(Self::default());
        };
        let count = u64::from_be_bytes(*count).min(MAX_ENTRIES as u64);
        Self::decode(&end(8 * count + FOOTER_BYTES)?)
    }

    /// Moves the times that are in the future of this machine to just before its present, and keeps
    /// their order. `make` would otherwise take everything that is built from them for outdated.
    pub fn leave_future(&mut self) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let limit = now.saturating_sub(MARGIN).as_nanos();
        self.stay_below(limit.try_into().unwrap_or(Time::MAX));
    }

    fn stay_below(&mut self, mut limit: Time) {
        let mut descending: Vec<&mut Time> = self.0.iter_mut().collect();
        descending.sort_unstable_by(|a, b| b.cmp(a));
        for equal in descending.chunk_by_mut(|a, b| a == b) {
            if *equal[0] < limit {
                break;
            }
            limit = limit.saturating_sub(STEP).max(1);
            for time in equal {
                **time = limit;
            }
        }
    }
}

fn damaged() -> io::Error {
    invalid("the times of the tree are damaged")
}

/// Sets the modification time of a name in a directory. A link is not followed.
pub(crate) fn set_at(directory: impl AsFd, name: &Path, time: Time) -> rustix::io::Result<()> {
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: (time / SECOND).cast_signed(),
            tv_nsec: (time % SECOND).cast_signed(),
        },
    };
    fs::utimensat(directory, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// Sets the modification time of a file, a directory, or a link itself.
pub fn set(path: &Path, time: Time) -> io::Result<()> {
    Ok(set_at(fs::CWD, path, time)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_future_times_and_those_in_their_way_move_and_all_keep_their_order() {
        let mut times = Times(vec![90_000, 0, 20_000, 90_000, 9_500, 10_000, 6_000, 5]);
        times.stay_below(10_000);
        assert_eq!(times.0, [9_000, 0, 8_000, 9_000, 6_000, 7_000, 5_000, 5]);
    }

    #[test]
    fn times_are_found_from_the_end_of_a_tree() {
        for times in [Times::default(), Times(vec![7, 0, u64::MAX])] {
            let tree = [vec![0; 1024], times.encode()].concat();
            let read = Times::read(&io::Cursor::new(&tree), tree.len() as u64);
            assert_eq!(read.unwrap(), times);
            assert_eq!(Times::decode(&tree[512..]).unwrap(), times);
        }
        assert!(Times::decode(&Times(vec![1, 2]).encode()[8..]).is_err());
    }
}
