//! Receives the downloads of `caprock job cp` and `caprock task cp`, and reports them.

mod destination;
mod failed;
mod resumption;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use caprock_client::agent::Download;
use caprock_trees::download::{self, Item, Kind, top_name};
use futures::{TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::output::{self, Format};
use destination::Destination;
pub use failed::Failed;
use resumption::Resumption;

/// An array can have an error for each of its tasks.
const ERRORS_SHOWN: usize = 20;

/// What a download holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Archive,
    /// An archive with a directory for each index.
    IndexedArchive,
    /// The bytes of one file.
    File,
}

/// The arguments of a copy.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub path: &'a str,
    pub destination: &'a Path,
    pub format: Format,
}

impl Request<'_> {
    /// Rejects arguments that contradict each other.
    pub fn check(self) -> anyhow::Result<()> {
        ensure!(
            self.format == Format::Table || self.destination != Path::new("-"),
            "the file and -o json cannot share standard output: name a local file"
        );
        Ok(())
    }

    /// Writes a download to the destination. It fails unless everything has arrived.
    pub async fn receive(self, download: Download, content: Content) -> anyhow::Result<ExitCode> {
        let copy = self.begin(content)?.take(download, Failed::None).await?;
        self.end(copy)
    }

    /// Prepares the destination.
    pub fn begin(self, content: Content) -> anyhow::Result<Transfer> {
        let top = top_name(self.path).filter(|_| content != Content::IndexedArchive);
        let style = ProgressStyle::with_template("{spinner} {bytes} {bytes_per_sec} {wide_msg}")?;
        let progress = match self.destination == Path::new("-") {
            true => ProgressBar::hidden(),
            false => ProgressBar::no_length().with_style(style),
        };
        Ok(Transfer {
            destination: Destination::new(self.destination, top)?,
            single_file: (content == Content::File).then(|| top.unwrap_or_default().into()),
            progress,
            resumption: Resumption::default(),
            kept: Vec::new(),
            interrupted: None,
            error: None,
            is_broken: false,
        })
    }

    /// Reports the outcome of the last download.
    pub fn end(self, transfer: Transfer) -> anyhow::Result<ExitCode> {
        transfer.progress.finish_and_clear();
        let mut destination = transfer.destination;
        let error = transfer.error.or(destination.finish().err());
        let error = error.filter(|_| !output::is_closed());
        let kept = transfer.kept.iter().map(|path| {
            format!(
                "kept {}, because the task's version differs and may be incomplete: copy to \
                 another place, or replace it with --force",
                path.display()
            )
        });
        let errors = error.iter().map(ToString::to_string).chain(kept);
        let error = Vec::from_iter(errors).join("\n");
        if self.format == Format::Json {
            output::print_one(&serde_json::json!({
                "name": self.path,
                "destination": destination.written().to_string_lossy(),
                "files": destination.files,
                "bytes": destination.bytes,
                "errors": Vec::from_iter(error.lines()),
            }))?;
        }
        if error.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        for line in abridged(&error) {
            eprintln!("caprock: {}", output::visible(&line));
        }
        let (path, files) = (output::visible(self.path), destination.files);
        eprintln!("caprock: the copy of '{path}' is incomplete; files written: {files}");
        Ok(ExitCode::FAILURE)
    }
}

/// A copy in progress. Each download begins with the first file, and replaces the one before it.
pub struct Transfer {
    destination: Destination,
    /// The name of the file, unless the downloads are archives.
    single_file: Option<PathBuf>,
    progress: ProgressBar,
    resumption: Resumption,
    /// The local files that those of failed tasks have not replaced.
    kept: Vec<PathBuf>,
    /// The file in which a download has broken off, with its size at that time.
    interrupted: Option<(PathBuf, u64)>,
    pub error: Option<io::Error>,
    /// Whether the connection has failed, so that another download may succeed.
    pub is_broken: bool,
}

impl Transfer {
    /// Writes a download.
    pub async fn take(mut self, download: Download, failed: Failed) -> anyhow::Result<Self> {
        let is_broken = Arc::new(AtomicBool::new(false));
        let mut input = (self.progress).wrap_read(reader(download, Arc::clone(&is_broken)));
        let work = tokio::task::spawn_blocking(move || {
            self.error = self.write(&mut input, &failed).err();
            self.is_broken = is_broken.load(Ordering::Relaxed);
            self
        });
        Ok(work.await?)
    }

    fn write(&mut self, input: &mut dyn Read, failed: &Failed) -> io::Result<()> {
        self.destination.files = 0;
        self.destination.bytes = 0;
        self.kept.clear();
        self.resumption.restart();
        if let Some(path) = self.single_file.clone() {
            let file = Item {
                path,
                kind: Kind::File { size: 0 },
                mode: 0o644,
                modified: 0,
            };
            return self.add(&file, input, failed);
        }
        download::read(input, &mut |item, content| {
            self.check_size(&item)?;
            let added = self.add(&item, content, failed);
            if let (Err(_), Kind::File { size }) = (&added, &item.kind) {
                self.interrupted = Some((item.path, *size));
            }
            added
        })?;
        self.resumption.finish()
    }

    /// A download also breaks off if its file is truncated. The rest must not pass for that file.
    fn check_size(&self, item: &Item) -> io::Result<()> {
        match (&self.interrupted, &item.kind) {
            (Some((path, earlier)), Kind::File { size })
                if *path == item.path && size < earlier =>
            {
                let text = format!(
                    "{} has shrunk during the copy: copy it again",
                    path.display()
                );
                Err(io::Error::other(text))
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, item: &Item, content: &mut dyn Read, failed: &Failed) -> io::Result<()> {
        let name = item.path.to_string_lossy();
        (self.progress).set_message(output::visible(&name).into_owned());
        if failed.includes(item)
            && let Some(local) = self.destination.existing(item)
        {
            if !failed::is_same(&local, item, content)? {
                self.kept.push(local);
                return Ok(());
            }
            self.destination.files += 1;
            if let Kind::File { size } = item.kind {
                self.destination.bytes += size;
            }
            return Ok(());
        }
        if !self.destination.is_stream() {
            return self.destination.add(item, content);
        }
        let added = (self.destination).add(item, &mut self.resumption.rest_of(content));
        self.destination.bytes = self.resumption.bytes();
        added
    }
}

/// Returns the first lines of errors, and counts the others.
fn abridged(errors: &str) -> impl Iterator<Item = String> {
    let others = errors.lines().skip(ERRORS_SHOWN).count();
    let rest = (others > 0).then(|| format!("{others} more errors: -o json lists all"));
    let first = errors.lines().take(ERRORS_SHOWN);
    first.map(str::to_owned).chain(rest)
}

/// Returns a download for a thread that may block.
fn reader(download: Download, is_broken: Arc<AtomicBool>) -> impl Read + Send {
    let pieces = stream::unfold(download, |mut download| async move {
        let piece = download.next().await.transpose()?;
        Some((piece, download))
    });
    let pieces = pieces.map_err(move |error| {
        is_broken.store(true, Ordering::Relaxed);
        io::Error::other(error.to_string())
    });
    SyncIoBridge::new(StreamReader::new(Box::pin(pieces)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_beyond_the_first_twenty_are_counted() {
        let shown = |count| Vec::from_iter(abridged(&"failed\n".repeat(count)));
        assert_eq!(shown(20), ["failed"; 20]);
        assert_eq!(
            shown(500)[19..],
            ["failed", "480 more errors: -o json lists all"]
        );
    }
}
