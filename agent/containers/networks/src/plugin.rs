//! Runs CNI plugins. A plugin gets its command in the environment and its configuration on stdin,
//! and prints a result or an error as JSON.

use std::env;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use crate::error::{Error, PluginError};
use crate::{BRIDGE, DEFAULT, Networks};

/// Maximum size of a plugin's output.
const OUTPUT_MAX_BYTES: u64 = 1 << 20;
/// Maximum length of the output that an error quotes.
const SHOWN_MAX_CHARS: usize = 300;
/// Plugins run `iptables` and `ip`, which may be missing from the agent's `PATH`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Yields a guard that is dropped when the plugin has exited or was killed.
pub type Tracking = Pin<Box<dyn Future<Output = Box<dyn Send>> + Send>>;

/// Records running plugins, which would outlive a caller that is killed.
pub trait PluginTracker: Debug + Send + Sync {
    /// Receives a child process that leads a process group and has not been reaped.
    fn track(&self, pid: u32) -> Tracking;
}

/// The plugin directories and the timeout for a call.
#[derive(Debug, Clone)]
pub(crate) struct Plugins {
    pub dirs: Vec<PathBuf>,
    pub tracker: Option<Arc<dyn PluginTracker>>,
    pub timeout: Duration,
}

/// The parameters of a plugin call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call<'a> {
    /// The CNI command, `ADD` or `DEL`.
    pub command: &'static str,
    pub container: &'a str,
    /// `None` if the namespace no longer exists.
    pub namespace: Option<&'a Path>,
    pub interface: &'a str,
}

struct Output {
    status: ExitStatus,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
}

impl Networks {
    /// Checks that the programs of the built-in network are installed, unless the operator has
    /// replaced it. Nothing is run.
    pub fn check_bridge_programs(&self) -> Result<(), Error> {
        let configured = self.configured();
        if configured.iter().any(|it| it == BRIDGE || it == DEFAULT) {
            return Ok(());
        }
        crate::require_iptables()?;
        self.missing(&["bridge", "host-local"])
    }
}

impl Plugins {
    /// Finds a plugin's binary.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        let paths = self.dirs.iter().map(|dir| dir.join(name));
        paths
            .filter(|path| path.is_file())
            .find(|path| access(path, Access::EXEC_OK).is_ok())
    }

    /// Returns the plugin directories, separated by colons.
    pub fn search_path(&self) -> String {
        let dirs: Vec<String> = self
            .dirs
            .iter()
            .map(|dir| dir.display().to_string())
            .collect();
        dirs.join(":")
    }

    /// Runs a plugin and returns its result.
    pub async fn run(
        &self,
        name: &str,
        call: Call<'_>,
        configuration: &Value,
    ) -> Result<Value, Error> {
        let failed = |source| Error::Plugin {
            name: name.into(),
            source,
        };
        let program = self.find(name).ok_or_else(|| {
            failed(PluginError::NotFound {
                search_path: self.search_path(),
            })
        })?;
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("CNI_COMMAND", call.command)
            .env("CNI_CONTAINERID", call.container)
            .env("CNI_IFNAME", call.interface)
            .env("CNI_PATH", self.search_path())
            .env("PATH", program_path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // A process group lets a timeout kill the plugin's children too.
            .process_group(0)
            .kill_on_drop(true);
        if let Some(namespace) = call.namespace {
            command.env("CNI_NETNS", namespace);
        }
        let mut child = command.spawn().map_err(|error| failed(error.into()))?;
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let _tracked = match self.tracker.as_ref().zip(child.id()) {
            Some((tracker, pid)) => Some(tracker.track(pid).await),
            None => None,
        };
        let input = configuration.to_string();
        let communicate = communicate(&mut child, input.as_bytes());
        let output = match tokio::time::timeout(self.timeout, communicate).await {
            Ok(output) => output.map_err(|error| failed(error.into()))?,
            Err(_) => {
                if let Some(group) = group {
                    // The plugin may have just exited.
                    let _ = kill_process_group(group, Signal::KILL);
                }
                return Err(failed(PluginError::Timeout(self.timeout)));
            }
        };
        result_of(&output, call.command).map_err(failed)
    }
}

async fn communicate(child: &mut Child, input: &[u8]) -> io::Result<Output> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A plugin need not read its input; its result shows whether it succeeded.
            let _ = stdin.write_all(input).await;
        }
    };
    let ((), stdout, stderr, status) =
        tokio::join!(write, read(stdout), read(stderr), child.wait());
    Ok(Output {
        status: status?,
        stdout: stdout?,
        stderr: stderr?,
    })
}

/// Reads up to the limit. A plugin that writes more gets a broken pipe.
async fn read(source: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(source) = source {
        source
            .take(OUTPUT_MAX_BYTES)
            .read_to_end(&mut bytes)
            .await?;
    }
    Ok(bytes)
}

fn result_of(output: &Output, command: &str) -> Result<Value, PluginError> {
    let printed = serde_json::from_slice::<Value>(&output.stdout);
    if output.status.success() {
        return match printed {
            Ok(result @ Value::Object(_)) => Ok(result),
            // DEL has no result.
            _ if command == "DEL" => Ok(Value::Null),
            _ => Err(PluginError::NoResult {
                output: excerpt(&output.stdout),
            }),
        };
    }
    let text = |key: &str| {
        let printed = printed.as_ref().ok()?;
        printed.get(key)?.as_str().filter(|text| !text.is_empty())
    };
    match (text("msg"), text("details")) {
        (Some(message), Some(details)) => Err(PluginError::Reported {
            message: format!("{message}: {details}"),
        }),
        (Some(message), None) => Err(PluginError::Reported {
            message: message.into(),
        }),
        _ => {
            let printed = [&output.stderr, &output.stdout];
            let printed = printed.into_iter().find(|bytes| !bytes.is_empty());
            Err(PluginError::Exited {
                status: output.status,
                output: excerpt(printed.map_or(&[][..], |printed| printed)),
            })
        }
    }
}

fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.trim() {
        "" => "no output".into(),
        text => format!(
            "{:?}",
            text.chars().take(SHOWN_MAX_CHARS).collect::<String>()
        ),
    }
}

/// Returns the agent's `PATH`, followed by the standard system directories.
pub(crate) fn program_path() -> String {
    match env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{SYSTEM_PATH}"),
        _ => SYSTEM_PATH.into(),
    }
}
