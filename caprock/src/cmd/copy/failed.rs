//! Keeps the files of a failed task, which may be empty or partial, from replacing local ones.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use caprock_jobs::spec::IndexSet;
use caprock_trees::download::{Item, Kind};

/// The entries of an archive that come from failed or cancelled tasks.
#[derive(Debug, Default)]
pub enum Failed {
    #[default]
    None,
    /// The directories of these indexes.
    Tasks(IndexSet),
    All,
}

impl Failed {
    /// Reads the header [`FAILED`](caprock_jobs::view::files::FAILED).
    pub fn parse(header: Option<&http::HeaderValue>) -> Self {
        let Some(header) = header else {
            return Self::None;
        };
        let indexes = header.to_str().ok().and_then(|it| IndexSet::parse(it).ok());
        indexes.map_or(Self::All, Self::Tasks)
    }

    pub(super) fn includes(&self, item: &Item) -> bool {
        match self {
            Self::None => false,
            Self::Tasks(indexes) => {
                let directory = item.path.iter().next().and_then(|it| it.to_str());
                let index = directory.and_then(|it| it.parse().ok());
                index.is_some_and(|it| indexes.position_of(it).is_some())
            }
            Self::All => true,
        }
    }
}

/// Returns whether a local file or link equals an entry. One that cannot be read does not.
pub(super) fn is_same(local: &Path, item: &Item, content: &mut dyn Read) -> io::Result<bool> {
    let size = match &item.kind {
        Kind::File { size } => *size,
        Kind::Link { target } => return Ok(local.read_link().is_ok_and(|it| it == *target)),
        Kind::Directory => return Ok(false),
    };
    let has_size = (local.symlink_metadata()).is_ok_and(|it| it.is_file() && it.len() == size);
    let Some(mut local) = has_size.then(|| File::open(local).ok()).flatten() else {
        return Ok(false);
    };
    let (mut content, mut own) = (BufReader::new(content), Vec::new());
    loop {
        let piece = content.fill_buf()?;
        if piece.is_empty() {
            return Ok(true);
        }
        own.resize(piece.len(), 0);
        if local.read_exact(&mut own).is_err() || own != piece {
            return Ok(false);
        }
        content.consume(own.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, content: &str) -> Item {
        Item {
            path: path.into(),
            kind: Kind::File {
                size: content.len() as u64,
            },
            mode: 0o644,
            modified: 0,
        }
    }

    #[test]
    fn header_selects_the_directories_of_failed_tasks() {
        let included = |header: Option<&'static str>| {
            let failed = Failed::parse(header.map(http::HeaderValue::from_static).as_ref());
            ["1/out", "2/out", "3/out"].map(|path| failed.includes(&file(path, "")))
        };
        assert_eq!(included(None), [false; 3]);
        assert_eq!(included(Some("1-5:2")), [true, false, true]);
        assert_eq!(included(Some("*")), [true; 3]);
    }

    #[test]
    fn only_equal_content_is_the_same() {
        let directory = tempfile::tempdir().unwrap();
        let local = directory.path().join("out");
        std::fs::write(&local, "good").unwrap();
        let same = |text: &str| is_same(&local, &file("out", text), &mut text.as_bytes()).unwrap();
        let found = ["good", "", "goo", "goad", "good!"].map(same);
        assert_eq!(found, [true, false, false, false, false]);
    }
}
