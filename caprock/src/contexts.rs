//! Named clusters in `~/.config/caprock/contexts.toml`: their masters, and how to log in to them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::Context as _;
use caprock_process::atomic_file::{self, Survives};
use serde::{Deserialize, Serialize};

const FILE: &str = "contexts.toml";

/// How a user authenticates to a cluster. It names files and never holds a secret itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Login {
    /// The directory of the certificate that `caprock login` stores.
    pub identity: Option<PathBuf>,
    pub principal: Option<String>,
    pub secret_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub client_cert: Option<PathBuf>,
    pub client_key: Option<PathBuf>,
}

impl Login {
    /// Fills unset settings from `defaults`. A password or a key is inherited only together with
    /// the principal or certificate that it belongs to.
    pub fn or(self, defaults: Self) -> Self {
        let same_principal = self.principal.is_none() || self.principal == defaults.principal;
        let same_certificate = self.client_cert.is_none();
        Self {
            identity: self.identity.or(defaults.identity),
            principal: self.principal.or(defaults.principal),
            secret_file: self
                .secret_file
                .or(defaults.secret_file.filter(|_| same_principal)),
            ca_file: self.ca_file.or(defaults.ca_file),
            client_cert: self.client_cert.or(defaults.client_cert),
            client_key: self
                .client_key
                .or(defaults.client_key.filter(|_| same_certificate)),
        }
    }
}

/// One named cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Context {
    pub masters: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    #[serde(flatten)]
    pub login: Login,
}

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contexts {
    /// The context that is used when a command does not specify one.
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

/// Returns the directory of this user's configuration, if there is a home directory.
pub fn directory() -> Option<PathBuf> {
    let path = |name: &str| {
        let value = std::env::var_os(name).filter(|value| !value.is_empty());
        value.map(PathBuf::from)
    };
    let base = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")));
    Some(base?.join("caprock"))
}

/// Creates that directory, which only its owner may read.
pub fn create_directory() -> anyhow::Result<PathBuf> {
    let directory = directory().context("cannot store contexts: set HOME")?;
    let mut builder = std::fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(&directory);
    created.with_context(|| format!("cannot write {}", directory.display()))?;
    Ok(directory)
}

/// Returns the default directory for a context's certificate.
pub fn default_identity(name: &str) -> Option<PathBuf> {
    Some(directory()?.join("contexts").join(name))
}

impl Contexts {
    /// Reads the file. If it does not exist, there are no contexts.
    pub fn load() -> anyhow::Result<Self> {
        // After `su`, HOME may be the directory of another user.
        let path = directory().map(|directory| directory.join(FILE));
        let Some(path) = path.filter(|path| path.exists()) else {
            return Ok(Self::default());
        };
        let text = caprock_process::source::read_file(&path);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        toml::from_str(&text).with_context(|| format!("invalid contexts in {}", path.display()))
    }

    /// Changes the file atomically. Concurrent commands wait for each other.
    pub fn update<T>(change: impl FnOnce(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let directory = create_directory()?;
        let cannot_write = || format!("cannot write {}", directory.join(FILE).display());
        let lock = std::fs::File::open(&directory).with_context(cannot_write)?;
        lock.lock().with_context(cannot_write)?;
        let mut contexts = Self::load()?;
        let result = change(&mut contexts)?;
        let text = toml::to_string(&contexts)?;
        atomic_file::replace(
            &directory.join(FILE),
            text.as_bytes(),
            Survives::PowerFailure,
        )
        .with_context(cannot_write)?;
        Ok(result)
    }

    /// Returns the context with this name.
    pub fn get(&self, name: &str) -> anyhow::Result<&Context> {
        self.contexts.get(name).with_context(|| {
            format!(
                "unknown context '{name}': create it with `caprock context set {name} --masters \
                 HOST:PORT`, or see `caprock context list`"
            )
        })
    }
}

/// Deletes the certificate that `caprock login` stored for a context.
pub fn remove_identity(name: &str) -> anyhow::Result<()> {
    let Some(path) = default_identity(name) else {
        return Ok(());
    };
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot delete {}", path.display()))
        }
        _ => Ok(()),
    }
}
