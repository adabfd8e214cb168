//! Receives the downloads of `caprock job cp` and `caprock task cp`, and reports them.

mod destination;

use std::io::{self, Read};
use std::path::Path;
use std::process::ExitCode;

use anyhow::ensure;
use caprock_client::agent::Download;
use caprock_trees::download::{self, Item, Kind, top_name};
use futures::stream;
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::output::{self, Format};
use destination::Destination;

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
        let top = top_name(self.path).filter(|_| content != Content::IndexedArchive);
        let mut destination = Destination::new(self.destination, top)?;
        let name = top.unwrap_or_default().into();
        let style = ProgressStyle::with_template("{spinner} {bytes} {bytes_per_sec} {wide_msg}")?;
        let progress = match self.destination == Path::new("-") {
            true => ProgressBar::hidden(),
            false => ProgressBar::no_length().with_style(style),
        };
        let mut input = progress.wrap_read(reader(download));
        let work = tokio::task::spawn_blocking(move || {
            let mut add = |item: Item, content: &mut dyn Read| {
                progress.set_message(output::visible(&item.path.to_string_lossy()).into_owned());
                destination.add(&item, content)
            };
            let outcome = if content == Content::File {
                let file = Item {
                    path: name,
                    kind: Kind::File { size: 0 },
                    mode: 0o644,
                    modified: 0,
                };
                add(file, &mut input)
            } else {
                download::read(&mut input, &mut add)
            };
            progress.finish_and_clear();
            let finished = destination.finish();
            (destination, outcome.and(finished))
        });
        let (destination, outcome) = work.await?;
        let error = outcome.err().filter(|_| !output::is_closed());
        let error = error.map(|error| error.to_string()).unwrap_or_default();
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

/// Returns the first lines of errors, and counts the others.
fn abridged(errors: &str) -> impl Iterator<Item = String> {
    let others = errors.lines().skip(ERRORS_SHOWN).count();
    let rest = (others > 0).then(|| format!("{others} more errors: -o json lists all"));
    let first = errors.lines().take(ERRORS_SHOWN);
    first.map(str::to_owned).chain(rest)
}

/// Returns a download for a thread that may block.
fn reader(download: Download) -> impl Read + Send {
    let pieces = stream::unfold(download, |mut download| async move {
        let piece = download.next().await.transpose()?;
        Some((
            piece.map_err(|it| io::Error::other(it.to_string())),
            download,
        ))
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
