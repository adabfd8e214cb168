//! Reads images from an OCI layout or from the output of `docker save`. Either may be a directory
//! or a tar file, which is read in place.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use oci_spec::image::{Descriptor, Digest, ImageIndex};
use serde::Deserialize;

use crate::compression::{Kind, kind, unpacked};
use crate::digest;
use crate::error::PullError;
use crate::manifest::{self, Document, MAX_BYTES};

/// The image list of a Docker archive.
const DOCKER_LIST: &str = "manifest.json";
/// The image list of an OCI layout.
const OCI_LIST: &str = "index.json";
/// The annotations that hold an image's short and full name.
const NAMES: [&str; 2] = [
    "org.opencontainers.image.ref.name",
    "io.containerd.image.name",
];
/// Maximum nesting of indexes and of links.
const MAX_DEPTH: usize = 5;

/// The files of an archive, by their paths in it.
#[derive(Debug)]
pub enum Archive {
    Directory(PathBuf),
    Tar {
        file: Arc<File>,
        parts: HashMap<String, Part>,
    },
}

#[derive(Debug, Clone)]
pub enum Part {
    Content {
        start: u64,
        size: u64,
    },
    /// Docker stores a layer that several images share only once.
    Link(String),
}

/// An image in an archive.
#[derive(Debug)]
pub struct Entry {
    /// The image's full names or bare tags.
    pub names: Vec<String>,
    form: Form,
}

#[derive(Debug)]
enum Form {
    Docker(DockerEntry),
    Oci(Box<Descriptor>),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// The configuration and layers of an entry.
#[derive(Debug)]
pub struct Contents {
    pub digest: String,
    pub config: Vec<u8>,
    /// The paths of the layer files, lowest first.
    pub layers: Vec<String>,
}

impl Archive {
    /// Opens an archive. A compressed one is decompressed into the directory `scratch`.
    pub fn open(path: &Path, scratch: &Path) -> io::Result<Self> {
        if path.is_dir() {
            return Ok(Self::Directory(path.to_owned()));
        }
        let mut file = File::open(path)?;
        let mut start = Vec::new();
        file.by_ref().take(6).read_to_end(&mut start)?;
        file.seek(SeekFrom::Start(0))?;
        if kind(&start) != Kind::Plain {
            let mut plain = tempfile::tempfile_in(scratch)?;
            io::copy(&mut unpacked(file)?, &mut plain)?;
            plain.seek(SeekFrom::Start(0))?;
            file = plain;
        }
        let parts = parts(&file)?;
        let file = Arc::new(file);
        Ok(Self::Tar { file, parts })
    }

    /// Lists the images in the archive.
    pub fn entries(&self) -> Result<Vec<Entry>, PullError> {
        if let Some(list) = self.read(DOCKER_LIST)? {
            let list: Vec<DockerEntry> =
                serde_json::from_slice(&list).map_err(|source| PullError::ImageList {
                    name: DOCKER_LIST,
                    source,
                })?;
            let entries = list.into_iter().map(|entry| Entry {
                names: entry.repo_tags.clone().unwrap_or_default(),
                form: Form::Docker(entry),
            });
            return Ok(entries.collect());
        }
        let Some(index) = self.index()? else {
            return Err(PullError::NotAnArchive);
        };
        let entries = index.manifests().iter().map(|manifest| Entry {
            names: names(manifest),
            form: Form::Oci(Box::new(manifest.clone())),
        });
        Ok(entries.collect())
    }

    /// Finds an image by digest. Newer Docker archives include an OCI index for this.
    pub fn by_digest(&self, digest: &Digest) -> Result<Option<Entry>, PullError> {
        let index = self.index()?;
        let mut manifests = index.iter().flat_map(|index| index.manifests());
        let found = manifests.find(|manifest| manifest.digest() == digest);
        Ok(found.map(|manifest| Entry {
            names: Vec::new(),
            form: Form::Oci(Box::new(manifest.clone())),
        }))
    }

    fn index(&self) -> Result<Option<ImageIndex>, PullError> {
        let Some(index) = self.read(OCI_LIST)? else {
            return Ok(None);
        };
        let index = serde_json::from_slice(&index);
        index.map(Some).map_err(|source| PullError::ImageList {
            name: OCI_LIST,
            source,
        })
    }

    pub fn contents(&self, entry: &Entry) -> Result<Contents, PullError> {
        match &entry.form {
            Form::Docker(entry) => {
                let config = self.read_all(&entry.config)?;
                Ok(Contents {
                    digest: digest::of(&config),
                    config,
                    layers: entry.layers.clone(),
                })
            }
            Form::Oci(manifest) => self.oci_contents(manifest),
        }
    }

    fn oci_contents(&self, descriptor: &Descriptor) -> Result<Contents, PullError> {
        let mut descriptor = descriptor.clone();
        for _ in 0..MAX_DEPTH {
            let next = match manifest::parse(&self.blob(descriptor.digest())?)? {
                Document::Index(index) => {
                    manifest::choose(&index, &manifest::this_machine())?.clone()
                }
                Document::Image(image) => {
                    let layers = image.layers().iter().map(|layer| blob(layer.digest()));
                    return Ok(Contents {
                        digest: descriptor.digest().to_string(),
                        config: self.blob(image.config().digest())?,
                        layers: layers.collect(),
                    });
                }
            };
            descriptor = next;
        }
        Err(PullError::IndexTooDeep(MAX_DEPTH))
    }

    fn blob(&self, digest: &Digest) -> Result<Vec<u8>, PullError> {
        let bytes = self.read_all(&blob(digest))?;
        digest::check(&bytes, digest)?;
        Ok(bytes)
    }

    fn read_all(&self, name: &str) -> Result<Vec<u8>, PullError> {
        let found = self.read(name)?;
        found.ok_or_else(|| PullError::MissingFile(name.into()))
    }

    /// Reads a small file, if it exists.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, PullError> {
        let failed = |error| PullError::read(format!("'{name}'"), error);
        let (content, size) = match self.content(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found.map_err(failed)?,
        };
        if size > MAX_BYTES {
            return Err(PullError::FileTooLarge {
                name: name.into(),
                limit_bytes: MAX_BYTES,
            });
        }
        let mut bytes = Vec::new();
        content
            .take(MAX_BYTES)
            .read_to_end(&mut bytes)
            .map_err(failed)?;
        Ok(Some(bytes))
    }

    /// Returns the content of a file, and its size.
    pub fn content(&self, name: &str) -> io::Result<(Box<dyn Read + Send>, u64)> {
        match self {
            Self::Directory(dir) => {
                let inside = |part| matches!(part, Component::Normal(_) | Component::CurDir);
                if !Path::new(name).components().all(inside) {
                    return Err(io::Error::other("it is outside of the archive"));
                }
                let file = File::open(dir.join(name))?;
                let size = file.metadata()?.len();
                Ok((Box::new(file), size))
            }
            Self::Tar { file, parts } => {
                let mut name = clean(Path::new(name));
                for _ in 0..MAX_DEPTH {
                    match parts.get(&name) {
                        Some(Part::Link(target)) => name = target.clone(),
                        Some(Part::Content { start, size }) => {
                            let section = Section {
                                file: Arc::clone(file),
                                at: *start,
                                left: *size,
                            };
                            return Ok((Box::new(section), *size));
                        }
                        None => break,
                    }
                }
                Err(io::ErrorKind::NotFound.into())
            }
        }
    }
}

/// A byte range of a shared file.
struct Section {
    file: Arc<File>,
    at: u64,
    left: u64,
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer
            .len()
            .min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let count = self.file.read_at(&mut buffer[..length], self.at)?;
        self.at += count as u64;
        self.left -= count as u64;
        Ok(count)
    }
}

fn parts(file: &File) -> io::Result<HashMap<String, Part>> {
    let mut archive = tar::Archive::new(file);
    let mut parts = HashMap::new();
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let path = entry.path()?;
        let part = match entry.header().entry_type() {
            tar::EntryType::Link => Part::Link(clean(&entry.link_name()?.unwrap_or_default())),
            tar::EntryType::Symlink => {
                let beside = path.parent().unwrap_or(Path::new(""));
                Part::Link(clean(&beside.join(entry.link_name()?.unwrap_or_default())))
            }
            kind if kind.is_file() => Part::Content {
                start: entry.raw_file_position(),
                size: entry.size(),
            },
            _ => continue,
        };
        parts.insert(clean(&path), part);
    }
    Ok(parts)
}

/// Normalizes a path by removing `.` and `..`.
fn clean(path: &Path) -> String {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(part) => parts.push(part.to_string_lossy()),
            Component::ParentDir => drop(parts.pop()),
            _ => {}
        }
    }
    parts.join("/")
}

fn blob(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm(), digest.digest())
}

fn names(manifest: &Descriptor) -> Vec<String> {
    let annotations = manifest.annotations().iter();
    let named = annotations.flat_map(|all| NAMES.iter().filter_map(|name| all.get(*name)));
    named.cloned().collect()
}
