//! Reads the machine's time zones, so that operators update them with the package `tzdata`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_jobs::spec::zones::{Database, Release};
use caprock_model::Millis;
use caprock_process::{clock, threads};

const DIRECTORY: &str = "/usr/share/zoneinfo";
/// The file that names the release and all zones.
const INDEX: &str = "tzdata.zi";
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A package manager replaces the files one by one, so an index must be this old to be believed.
const SETTLE_MS: i64 = 5_000;

/// Watches the machine's time zones for a release that is newer than the built-in one.
#[derive(Debug)]
pub(super) struct Watcher {
    directory: PathBuf,
    /// The newest release that the runner has.
    known: Release,
    checked_at: Option<Instant>,
    has_warned: bool,
}

impl Watcher {
    pub fn new() -> Self {
        let directory = std::env::var_os("TZDIR").filter(|it| !it.is_empty());
        Self::of(directory.map_or(DIRECTORY.into(), PathBuf::from))
    }

    fn of(directory: PathBuf) -> Self {
        Self {
            directory,
            known: Release::built_in(),
            checked_at: None,
            has_warned: false,
        }
    }

    /// Returns a release that has appeared since the last call.
    pub fn poll(&mut self) -> Option<Arc<Database>> {
        if self
            .checked_at
            .is_some_and(|it| it.elapsed() < CHECK_INTERVAL)
        {
            return None;
        }
        self.checked_at = Some(Instant::now());
        match self.read_if_newer(clock::wall()) {
            Ok(database) => database.map(Arc::new),
            Err(error) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    let directory = self.directory.display();
                    tracing::warn!(%directory, %error, "cannot read the machine's time zones");
                }
                None
            }
        }
    }

    fn read_if_newer(&mut self, wall: Millis) -> io::Result<Option<Database>> {
        let index = match File::open(self.directory.join(INDEX)) {
            // A machine need not have the package.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let age = wall.0 - index.metadata()?.ctime().saturating_mul(1000);
        if (0..SETTLE_MS).contains(&age) {
            return Ok(None);
        }
        let mut lines = BufReader::new(index).lines();
        let first = lines.next().transpose()?.unwrap_or_default();
        let release = first.strip_prefix("# version").and_then(Release::parse);
        let release = release.ok_or_else(|| io::Error::other(format!("{INDEX} has no version")))?;
        if release <= self.known {
            return Ok(None);
        }
        let database = threads::compute(true, || read(&self.directory, release, lines))?;
        self.known = database.release.clone();
        let (release, zones) = (self.known.as_str(), database.files.len());
        tracing::info!(release, zones, "read the machine's time zones");
        Ok(Some(database))
    }
}

fn read(
    directory: &Path,
    release: Release,
    index: impl Iterator<Item = io::Result<String>>,
) -> io::Result<Database> {
    let mut files = Vec::new();
    for line in index {
        let line = line?;
        // Some distributions package the files of links separately, so a link reads its target.
        let (name, target) = match Vec::from_iter(line.split_whitespace())[..] {
            ["Z", name, ..] => (name, name),
            ["L", target, name] => (name, target),
            _ => continue,
        };
        match fs::read(directory.join(target)) {
            Ok(file) => files.push((name.to_owned(), file)),
            // The built-in rules apply to this zone.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let files = files.into_iter().collect();
    Ok(Database { release, files })
}

#[cfg(test)]
mod tests {
    use caprock_model::DurationMs;

    use super::*;

    #[test]
    fn only_a_newer_release_is_read_after_it_has_settled() {
        let directory = tempfile::tempdir().unwrap();
        let mut watcher = Watcher::of(directory.path().to_owned());
        let later = clock::wall() + DurationMs::from_secs(3_600);
        assert!(watcher.read_if_newer(later).unwrap().is_none());
        let index = directory.path().join(INDEX);
        let install = |release: &str| {
            let text = format!("# version {release}\nZ Here 1 - X\nZ Gone 1 - X\nL Here There\n");
            fs::write(&index, text).unwrap();
        };
        fs::write(directory.path().join("Here"), "rules").unwrap();
        install("2025b");
        assert!(watcher.read_if_newer(later).unwrap().is_none());

        install("2999a");
        let installed = Millis(index.metadata().unwrap().ctime() * 1000);
        assert!(watcher.read_if_newer(installed).unwrap().is_none());
        let database = watcher.read_if_newer(later).unwrap().unwrap();
        assert_eq!(database.release.as_str(), "2999a");
        let expected = ["Here", "There"].map(|it| (it.to_owned(), b"rules".to_vec()));
        assert_eq!(database.files, expected.into());
        assert!(watcher.read_if_newer(later).unwrap().is_none());

        install("unknown");
        assert!(watcher.read_if_newer(later).is_err());
    }
}
