//! Says what makes a selection large.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use caprock_model::tree::MAX_TREE_BYTES;

use crate::entry::{Kind, invalid, is_root};
use crate::selection::Selection;

const LARGEST_SHOWN: usize = 5;

/// Formats bytes in the units of flags and settings, where 1 MB is 1,024 kB.
pub fn size_text(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{} kB", bytes.div_ceil(1 << 10)),
        0x10_0000..0x2_8000_0000 => format!("{:.1} MB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{} GB", bytes >> 30),
    }
}

impl Selection {
    /// Refuses what no tree can hold, such as a sparse file of a terabyte.
    pub fn check_size(&self) -> io::Result<()> {
        if self.size() <= MAX_TREE_BYTES {
            return Ok(());
        }
        Err(invalid(format!(
            "the files have {}, more than can be stored together: keep the largest in a volume. \
             They are {}",
            size_text(self.size()),
            self.largest()
        )))
    }

    /// Lists the largest parts of the top level with their sizes. A file or a subdirectory that has
    /// nearly all of a directory is named in its place.
    pub fn largest(&self) -> String {
        let mut totals = BTreeMap::<&Path, u64>::new();
        for (path, size) in self.sizes() {
            for part in path.ancestors().filter(|it| !is_root(it)) {
                let total = totals.entry(part).or_default();
                *total = total.saturating_add(size);
            }
        }
        let top = totals.iter().filter(|(path, _)| path.iter().count() == 1);
        let mut top: Vec<_> = top.collect();
        top.sort_by_key(|(_, size)| Reverse(**size));
        let parts = top.into_iter().take(LARGEST_SHOWN).map(|(top, total)| {
            let below = totals.range(*top..).take_while(|it| it.0.starts_with(top));
            let dominant = below
                .filter(|(_, size)| **size >= total - total / 10)
                .last();
            let (path, size) = dominant.unwrap_or((top, total));
            let is_directory = self.index.entries[*path].0.kind == Kind::Directory;
            let (those, slash) = if is_directory {
                ("those in ", "/")
            } else {
                ("", "")
            };
            format!("{those}{}{slash} ({})", path.display(), size_text(*size))
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}
