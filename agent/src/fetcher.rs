//! Fetches a command's URIs into its sandbox. The fetcher is a separate process that runs as the
//! task's user, so that it has no root privileges and can be killed if it hangs (Mesos:
//! src/launcher/fetcher.cpp).
//!
//! Reading order: `source`, `download` with `http` and `ftp`, `hadoop`, `stall`, `checksum`,
//! `archive` with `sparse` and `merge`.

mod archive;
pub mod cache;
mod checksum;
mod destination;
mod download;
mod error;
mod ftp;
mod hadoop;
mod http;
mod merge;
mod saving;
mod source;
mod sparse;
mod stall;
mod tls;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use caprock_model::DurationMs;
use caprock_proto::mesos::v1::command_info::Uri;
use serde::{Deserialize, Serialize};

use crate::container::account::Account;
use error::Error;
pub use error::FetchError;
use source::Source;

/// The maximum length of a file name on Linux, in bytes.
const NAME_MAX: usize = 255;

/// The work of one fetcher process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchSpec {
    /// The sandbox into which the URIs are fetched.
    pub directory: PathBuf,
    pub items: Vec<Item>,
    /// `--frameworks-home`, the base of relative paths.
    pub frameworks_home: Option<PathBuf>,
    /// `--hadoop-home`.
    #[serde(default)]
    pub hadoop_home: Option<PathBuf>,
    /// `None` means the agent's user.
    pub account: Option<Account>,
    /// `--fetcher-stall-timeout`: a download fails after this long without data.
    pub stall_timeout: DurationMs,
    /// The cache directory of the user; none if the cache is disabled or not needed.
    #[serde(default)]
    pub cache: Option<PathBuf>,
    /// The directories that a confined task must not read through a local URI.
    #[serde(default)]
    pub hidden: Vec<PathBuf>,
}

impl FetchSpec {
    /// Returns whether one of the URIs is fetched by the Hadoop client.
    pub fn needs_hadoop(&self) -> bool {
        let source = |item: &Item| Source::parse(checksum::split(&item.uri).1, None);
        let mut sources = self.items.iter().map(source);
        sources.any(|it| matches!(it, Ok(Source::Hadoop)))
    }
}

/// One URI to fetch, with its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub uri: String,
    pub executable: bool,
    pub extract: bool,
    pub output_file: Option<String>,
    #[serde(default)]
    pub cache: bool,
    /// Whether `output_file` is the `destination` of a job.
    #[serde(default)]
    pub has_destination: bool,
    /// Whether the task belongs to a job. Frameworks expect the file names of Mesos.
    #[serde(default)]
    pub is_of_job: bool,
}

impl Item {
    /// Returns the name of the file, unless `output_file` sets it. Mesos includes the URL's query.
    fn name(&self) -> Result<&str, Error> {
        let uri = checksum::split(&self.uri).1;
        let (plain, whole) = (source::plain_name(uri), source::base_name(uri));
        match whole {
            Ok(name) if name.len() <= NAME_MAX && !(self.is_of_job && plain.is_ok()) => Ok(name),
            // The query of a signed URL can be too long for a file name, or end with a slash.
            _ => plain,
        }
    }

    /// Returns whether only the end of the URL's query marks the file as an archive, as in
    /// `get?file=app.zip`.
    fn is_archive_by_query(&self) -> bool {
        self.is_of_job && self.output_file.is_none() && archive::is_archive(&self.uri)
    }

    /// Returns whether a job would lose an earlier download that differs in its query. Masters
    /// refuse such a job, but a stored one is not checked again.
    fn replaces(&self, earlier: &Self) -> bool {
        let is_named = |it: &Self| it.is_of_job && it.output_file.is_none();
        let is_extracted = earlier.extract
            && !earlier.executable
            && (earlier.is_archive_by_query() || earlier.name().is_ok_and(archive::is_archive));
        is_named(self)
            && is_named(earlier)
            && !is_extracted
            && self.uri != earlier.uri
            && (self.uri.contains('?') || earlier.uri.contains('?'))
            && self.name().ok() == earlier.name().ok()
    }
}

impl From<&Uri> for Item {
    fn from(uri: &Uri) -> Self {
        let of_job = uri.value.strip_prefix(destination::PREFIX);
        let value = of_job.unwrap_or(&uri.value).trim();
        Self {
            uri: value.to_string(),
            has_destination: of_job.is_some(),
            is_of_job: false,
            executable: uri.executable(),
            extract: uri.extract(),
            // A file with a checksum cannot be out of date.
            cache: uri.cache() || checksum::split(value).0.is_some(),
            output_file: uri.output_file.clone().filter(|name| !name.is_empty()),
        }
    }
}

/// Fetches all items in order, and stops at the first failure.
pub fn fetch(spec: &FetchSpec) -> Result<(), FetchError> {
    let failed = |item: &Item, error: Error| {
        let uri = checksum::split(&item.uri).1;
        FetchError {
            uri: source::without_secrets(uri),
            reason: source::hide_query(uri, error.to_string()),
        }
    };
    for (at, item) in spec.items.iter().enumerate() {
        if spec.items[..at].iter().any(|it| item.replaces(it)) {
            return Err(failed(item, Error::SameName));
        }
        fetch_item(spec, item).map_err(|error| failed(item, error))?;
    }
    Ok(())
}

fn fetch_item(spec: &FetchSpec, item: &Item) -> Result<(), Error> {
    let (checksum, uri) = checksum::split(&item.uri);
    let source = Source::parse(uri, spec.frameworks_home.as_deref())?;
    let sandbox = &spec.directory;
    let (target, extract_into) = match &item.output_file {
        Some(path) if item.has_destination => destination::resolve(sandbox, path, uri)?,
        _ => (sandbox.join(output_name(item)?), Some(sandbox.clone())),
    };
    if let Some(dir) = target.parent() {
        fs::create_dir_all(dir).map_err(|error| Error::file("create", dir, error))?;
    }
    // A download replaces the file of a workspace, which may be read-only or a link.
    if item.is_of_job && target.symlink_metadata().is_ok_and(|it| !it.is_dir()) {
        fs::remove_file(&target).map_err(|error| Error::file("replace", &target, error))?;
    }
    let cache = spec.cache.as_ref().filter(|_| item.cache);
    // The registration timeout ends a framework's download, but not a job's.
    let limit = item.is_of_job.then_some(spec.stall_timeout);
    // A download is verified before it enters the cache, whose key includes the checksum.
    let save = |path: &Path| {
        match &source {
            Source::Local(from) => {
                let (from, to) = (from.clone(), path.to_owned());
                stall::watch(path, limit, move || copy(&from, &to))??;
            }
            Source::Remote(url) => download::download(url.clone(), path, spec.stall_timeout)?,
            Source::Hadoop => {
                let scratch = target.parent().unwrap_or(sandbox);
                hadoop::download(spec.hadoop_home.as_deref(), uri, scratch, path, limit)?;
            }
        }
        checksum::verify(path, checksum)
    };
    match cache.filter(|_| !matches!(source, Source::Local(_))) {
        Some(directory) => {
            cache::fetch(directory, &item.uri, &target, save)?;
            // Other tasks of the same user may be able to write to the cache.
            if checksum::verify(&target, checksum).is_err() {
                cache::forget(directory, &item.uri)?;
                save(&target)?;
            }
        }
        None => save(&target)?,
    }
    if item.executable {
        fs::set_permissions(&target, Permissions::from_mode(0o755))
            .map_err(|error| Error::file("chmod", &target, error))?;
    } else if item.extract
        && let Some(directory) = extract_into
        && let Err(error) = archive::extract(&target, item.is_archive_by_query(), &directory)
    {
        // A truncated archive or a proxy's error page would otherwise fail every later task too.
        if let Some(directory) = cache {
            cache::forget(directory, &item.uri)?;
        }
        return Err(error);
    }
    Ok(())
}

/// Returns the item's path relative to the sandbox, which it must not leave.
fn output_name(item: &Item) -> Result<PathBuf, Error> {
    let name = match &item.output_file {
        Some(name) => name,
        None => item.name()?,
    };
    let path = PathBuf::from(name);
    let inside = path
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if name.is_empty() || !inside {
        return Err(Error::OutsideSandbox(name.into()));
    }
    Ok(path)
}

fn copy(from: &Path, to: &Path) -> Result<(), Error> {
    let metadata = from.metadata().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Error::Missing(from.into()),
        _ => Error::file("read", from, error),
    })?;
    if metadata.is_dir() {
        return Err(Error::Directory(from.into()));
    }
    // Reading from a pipe may block forever.
    if !metadata.is_file() {
        return Err(Error::NotRegular(from.into()));
    }
    fs::copy(from, to)
        .map(|_| ())
        .map_err(|error| Error::file("copy", from, error))
}

#[cfg(test)]
mod tests;
