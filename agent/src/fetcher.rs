//! Fetches a command's URIs into its sandbox. The fetcher is a separate process that runs as the
//! task's user, so that it has no root privileges and can be killed if it hangs (Mesos:
//! src/launcher/fetcher.cpp).
//!
//! Reading order: `source`, `download` with `http` and `ftp`, `hadoop`, `checksum`, `archive` with
//! `sparse` and `merge`.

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
    /// Returns the name without the URL's query, under which a job finds the file. The name with
    /// the query remains, because existing jobs use it.
    fn alias(&self) -> Option<&str> {
        let uri = checksum::split(&self.uri).1;
        let name = source::plain_name(uri).ok();
        let differs = name != source::base_name(uri).ok();
        name.filter(|_| differs && self.is_of_job && self.output_file.is_none())
    }
}

impl From<&Uri> for Item {
    fn from(uri: &Uri) -> Self {
        let of_job = uri.value.strip_prefix(destination::PREFIX);
        Self {
            uri: of_job.unwrap_or(&uri.value).trim().to_string(),
            has_destination: of_job.is_some(),
            is_of_job: false,
            executable: uri.executable(),
            extract: uri.extract(),
            cache: uri.cache(),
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
    for item in &spec.items {
        fetch_item(spec, item).map_err(|error| failed(item, error))?;
    }
    // The aliases come last, so that no other download is written through one.
    for item in &spec.items {
        link_alias(&spec.directory, item).map_err(|error| failed(item, error))?;
    }
    Ok(())
}

/// Gives a file its alias, unless another file has that name.
fn link_alias(sandbox: &Path, item: &Item) -> Result<(), Error> {
    let alias = item.alias().map(|name| sandbox.join(name));
    let Some(alias) = alias.filter(|path| path.symlink_metadata().is_err()) else {
        return Ok(());
    };
    let file = sandbox.join(output_name(item, checksum::split(&item.uri).1)?);
    fs::hard_link(file, &alias).map_err(|error| Error::file("create", &alias, error))
}

fn fetch_item(spec: &FetchSpec, item: &Item) -> Result<(), Error> {
    let (checksum, uri) = checksum::split(&item.uri);
    let source = Source::parse(uri, spec.frameworks_home.as_deref())?;
    let sandbox = &spec.directory;
    let (target, extract_into) = match &item.output_file {
        Some(path) if item.has_destination => destination::resolve(sandbox, path, uri)?,
        _ => (sandbox.join(output_name(item, uri)?), Some(sandbox.clone())),
    };
    if let Some(dir) = target.parent() {
        fs::create_dir_all(dir).map_err(|error| Error::file("create", dir, error))?;
    }
    let cache = spec.cache.as_ref().filter(|_| item.cache);
    // A download is verified before it enters the cache, whose key includes the checksum.
    let save = |path: &Path| {
        match &source {
            Source::Local(from) => copy(from, path)?,
            Source::Remote(url) => download::download(url.clone(), path, spec.stall_timeout)?,
            Source::Hadoop => {
                let scratch = target.parent().unwrap_or(sandbox);
                hadoop::download(spec.hadoop_home.as_deref(), uri, scratch, path)?;
            }
        }
        checksum::verify(path, checksum)
    };
    match cache.filter(|_| !matches!(source, Source::Local(_))) {
        Some(directory) => cache::fetch(directory, &item.uri, &target, save)?,
        None => save(&target)?,
    }
    if item.executable {
        fs::set_permissions(&target, Permissions::from_mode(0o755))
            .map_err(|error| Error::file("chmod", &target, error))?;
    } else if item.extract
        && let Some(directory) = extract_into
        && let Err(error) = archive::extract(&target, item.alias(), &directory)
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
fn output_name(item: &Item, uri: &str) -> Result<PathBuf, Error> {
    let name = match &item.output_file {
        Some(name) => name,
        None => match source::base_name(uri) {
            Ok(name) if name.len() <= NAME_MAX => name,
            // The query of a signed URL can be too long for a file name, or end with a slash.
            _ => source::plain_name(uri)?,
        },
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
