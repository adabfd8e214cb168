//! The settings of the agent on this machine, which supply what the command line leaves open.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::bail;
use caprock_agent::AgentConfig;
use caprock_pki::CertificateDir;
use caprock_tls::Mode;

use crate::cli::diagnose::{DoctorFlags, Purpose, STATE_DIR};
use crate::cli::{Command, values};
use crate::config_file::{Failure, parse_with_file};
use crate::connection::Connection;

/// The file that the packaged service reads.
const CONFIG: &str = "/etc/caprock/agent.toml";

/// Reads the environment and the configuration file as `caprock agent` does.
pub(super) fn read() -> anyhow::Result<AgentConfig> {
    let mut arguments = vec!["caprock", "agent"];
    let is_service = rustix::process::geteuid().is_root() && Path::new(CONFIG).exists();
    if is_service && std::env::var_os("CAPROCK_CONFIG").is_none() {
        arguments.extend(["--config", CONFIG]);
    }
    let parse = |more: &[&str]| parse_with_file(arguments.iter().chain(more).map(OsString::from));
    // The packaged file names no masters until the machine is set up.
    let parsed = parse(&[]).or_else(|_| parse(&["--masters", values::LOCAL_MASTER]));
    match parsed.map(|cli| cli.command) {
        Ok(Command::Agent(flags)) => Ok(flags.to_config()),
        Ok(_) => bail!("cannot read the settings of the agent"),
        Err(Failure::File(error)) => Err(error),
        Err(Failure::Usage(error)) => {
            bail!("{}", error.to_string().lines().next().unwrap_or_default())
        }
    }
}

/// Uses the agent's masters and its CA, unless the user has chosen a cluster.
pub fn take_agent_defaults(flags: &mut DoctorFlags, connection: &mut Connection) {
    if flags.purpose == Some(Purpose::Master) || !connection.masters.is_empty() {
        return;
    }
    // The check of launches reports invalid settings.
    let Ok(agent) = read() else { return };
    let Ok(masters) = values::masters(&agent.masters.join(",")) else {
        return;
    };
    flags.query.target.masters = masters;
    let stored = CertificateDir::new(agent.work_dir.join("tls")).authorities();
    let mut authorities = [stored].into_iter().chain(agent.tls.tls_ca.clone());
    if connection.login.ca_file.is_none() && agent.tls.mode() != Mode::Off {
        connection.login.ca_file = authorities.find(|it| it.exists());
    }
}

/// Returns `--data-dir` if it was given, or else the work directory that the settings name.
pub(super) fn work_dir(flags: &DoctorFlags, agent: Option<&AgentConfig>) -> PathBuf {
    // The default is relative, and says nothing unless an agent has run in this directory.
    let named = agent.map(|it| &it.work_dir);
    let named = named.filter(|it| it.is_absolute() || it.exists());
    let named = named.filter(|_| flags.data_dir == Path::new(STATE_DIR));
    named.unwrap_or(&flags.data_dir).clone()
}
