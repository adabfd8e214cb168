//! `caprock settings`: the settings of the cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::QueryFlags;

#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// List the settings that have been given, or print the value of one
    Show {
        /// Name of a setting, such as acls
        name: Option<String>,
        /// Also list the settings that have their default, to see their ranges
        #[arg(long, conflicts_with = "name")]
        all: bool,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Change a setting on all masters, without a restart
    ///
    /// For example: caprock settings set acls acls.json. A number must be in the range that
    /// `caprock settings show --all` lists.
    Set {
        /// Name of the setting, which is that of the master's flag
        name: String,
        /// Value as the flag takes it, or - to read it from standard input. Files are read on this
        /// machine
        value: String,
        #[command(flatten)]
        flags: SettingChangeFlags,
    },
    /// Restore the defaults of settings
    Unset {
        /// Names of the settings
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        flags: SettingChangeFlags,
    },
    /// Change all settings that a TOML file names, or none if one is invalid
    ///
    /// The file has the format of a master's --config. Settings that it does not name stay as they
    /// are, and an empty value restores the default. Flags that belong to one master are skipped.
    Apply {
        /// TOML file, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        flags: SettingChangeFlags,
    },
}

#[derive(Debug, Args)]
pub struct SettingChangeFlags {
    /// Continue even if that could cut off running tasks, or lose stored files
    #[arg(long)]
    pub force: bool,
    /// Do not ask before a shorter store-retention deletes results
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}
