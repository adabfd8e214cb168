//! Tells the files that a task has written from those that it was given, so that a copy of its
//! sandbox replaces none of the user's later edits with the submitted version.
//!
//! It compares the content, because an agent may have changed the times.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;

use crate::download::{self, Item, Kind, Visit};
use crate::entry::{BUFFER_BYTES, MAX_INDEX_BYTES, leads_to_index, too_many_files};
use crate::workspace::is_reserved;

/// What the tasks of a job find in their sandboxes.
#[derive(Debug)]
pub struct Given<R> {
    /// The paths that the agent fills, besides the logs.
    added: Vec<PathBuf>,
    /// The entries of the workspace, each with the position of its content.
    entries: BTreeMap<PathBuf, (Kind, u64)>,
    /// The workspace at its start, and after the last file that was compared.
    readers: Option<(R, R)>,
}

impl<R: Read + Seek + Clone> Given<R> {
    /// Lists a workspace. Its reader has to seek only forwards.
    pub fn new(workspace: Option<R>, added: Vec<PathBuf>) -> io::Result<Self> {
        let (mut entries, mut bytes, position) = (BTreeMap::new(), 0, Cell::new(0));
        if let Some(tree) = workspace.clone() {
            let mut archive = tar::Archive::new(Tracked(tree, &position));
            download::read_entries(archive.entries_with_seek()?, &mut |item, _| {
                bytes += size_of::<Item>() + item.path.as_os_str().len();
                if let Kind::Link { target } = &item.kind {
                    bytes += target.as_os_str().len();
                }
                if bytes > MAX_INDEX_BYTES {
                    return Err(too_many_files(entries.len()));
                }
                entries.insert(item.path, (item.kind, position.get()));
                Ok(())
            })?;
        }
        Ok(Self {
            added,
            entries,
            readers: workspace.map(|it| (it.clone(), it)),
        })
    }

    /// Passes an entry of a sandbox to `add`, unless the task was given it like that.
    pub fn pass_on(
        &mut self,
        item: Item,
        content: &mut dyn Read,
        add: Visit<'_>,
    ) -> io::Result<()> {
        if is_reserved(&item.path) || self.added.iter().any(|it| item.path.starts_with(it)) {
            return Ok(());
        }
        if matches!(&item.kind, Kind::Link { target } if leads_to_index(target)) {
            return Ok(());
        }
        let given = self.entries.get(&item.path).filter(|it| it.0 == item.kind);
        let (Some((_, position)), Some((start, reader))) = (given, &mut self.readers) else {
            return add(item, content);
        };
        let Kind::File { size } = item.kind else {
            return Ok(());
        };
        if reader.stream_position()? > *position {
            reader.clone_from(start);
        }
        let distance = position - reader.stream_position()?;
        reader.seek(SeekFrom::Current(distance.cast_signed()))?;
        let (from_start, mut equal) = (reader.clone(), 0);
        while equal < size {
            let length = (size - equal).min(BUFFER_BYTES as u64) as usize;
            let (mut old, mut new) = (vec![0; length], vec![0; length]);
            reader.read_exact(&mut old)?;
            content.read_exact(&mut new)?;
            if old != new {
                return add(
                    item,
                    &mut from_start.take(equal).chain(&new[..]).chain(content),
                );
            }
            equal += length as u64;
        }
        Ok(())
    }
}

/// A reader whose position is visible while the tar library owns it.
struct Tracked<'a, R>(R, &'a Cell<u64>);

impl<R: Read> Read for Tracked<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(|it| it + length as u64);
        Ok(length)
    }
}

impl<R: Seek> Seek for Tracked<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.1.set(self.0.seek(to)?);
        Ok(self.1.get())
    }
}
