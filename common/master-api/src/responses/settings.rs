//! The bodies of the routes behind `caprock settings`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of the cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSettings {
    pub settings: Vec<ClusterSetting>,
    /// Always true: every master uses these settings.
    pub replicated: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSetting {
    /// The name of the master's flag, without the dashes in front.
    pub name: String,
    /// The text of the flag, or the content of its file. It is absent if the setting is encrypted,
    /// or has neither a value nor a default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    pub source: SettingSource,
    pub encrypted: bool,
    /// The members whose flag has another value, and so has no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden_members: Vec<u64>,
    /// The numbers that a change may give it, such as `1s to 15m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<String>,
    /// What is doubtful about the value: it is outside its range, has a conflict, or has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Where the value of a setting comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SettingSource {
    Default,
    /// The flag of a master.
    Flag,
    /// `caprock settings`.
    Command,
    /// No master has the key that decrypts it.
    Unreadable,
}

/// Changes that take effect together.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingChanges {
    /// The new values by name: the text of the flag, or the content of its file. `null` restores
    /// the default.
    pub settings: BTreeMap<String, Option<String>>,
    /// Continue even if that could cut off agents or frameworks that have tasks, or delete stored
    /// results.
    #[serde(default)]
    pub force: bool,
}
