//! CNI configuration files. They are read for every container, so a change needs no restart.

use std::fs;
use std::path::{Path, PathBuf};

use caprock_process::source;
use serde_json::{Map, Value, json};

use crate::error::{ConfigError, Error};

/// Mesos' port mapper plugin, which wraps a delegate plugin.
const MESOS_PORT_MAPPER: &str = "mesos-cni-port-mapper";

/// The configuration of one network.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Configuration {
    pub name: String,
    /// The CNI version; `None` means 0.1 or 0.2.
    pub version: Option<String>,
    /// The plugins in the order of ADD. Never empty.
    pub plugins: Vec<Map<String, Value>>,
}

/// The valid networks in the configuration directories, and the errors of all other files.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub networks: Vec<Configuration>,
    pub problems: Vec<Error>,
}

/// Reads all configurations.
pub(crate) fn read(dirs: &[PathBuf]) -> Found {
    let mut found = Found::default();
    for directory in dirs {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) => {
                found
                    .problems
                    .push(Error::io(format!("read {}", directory.display()), error));
                continue;
            }
        };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths.iter().filter(|path| is_configuration(path)) {
            let invalid = |source| Error::ConfigFile {
                path: path.clone(),
                source,
            };
            let read = source::read_file(path)
                .map_err(|error| Error::io("read a CNI configuration", error));
            let parsed = read.and_then(|text| parse(&text).map_err(invalid));
            match parsed {
                Ok(one) if found.networks.iter().any(|other| other.name == one.name) => {
                    found
                        .problems
                        .push(invalid(ConfigError::DuplicateNetwork(one.name)));
                }
                Ok(one) => found.networks.push(one),
                Err(problem) => found.problems.push(problem),
            }
        }
    }
    found
}

/// Returns whether a file is a configuration. Mesos reads every file in the directory, but this
/// skips the backups that editors and packages leave.
fn is_configuration(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let extension = path
        .extension()
        .map(|extension| extension.to_ascii_lowercase());
    let is_known = match extension {
        Some(extension) => ["conf", "conflist", "json"]
            .iter()
            .any(|known| extension == *known),
        None => !name.ends_with('~'),
    };
    is_known && !name.starts_with(['.', '#']) && path.is_file()
}

/// Parses a single plugin or a plugin list, regardless of the file's extension.
pub(crate) fn parse(text: &str) -> Result<Configuration, ConfigError> {
    let invalid_plugins = || ConfigError::WrongType {
        key: "plugins",
        expected: "a non-empty list of objects",
    };
    let value: Value = serde_json::from_str(text)?;
    let Value::Object(mut object) = value else {
        return Err(ConfigError::NotAnObject);
    };
    let name = text_of(&object, "name")?.ok_or(ConfigError::Missing("name"))?;
    if name.trim().is_empty() || name.contains(['/', '\0']) {
        return Err(ConfigError::InvalidName {
            kind: "network",
            name,
        });
    }
    let version = text_of(&object, "cniVersion")?;
    let plugins = match object.remove("plugins") {
        None => {
            object.remove("name");
            object.remove("cniVersion");
            vec![object]
        }
        Some(Value::Array(plugins)) => plugins
            .into_iter()
            .map(|plugin| match plugin {
                Value::Object(plugin) => Ok(plugin),
                _ => Err(invalid_plugins()),
            })
            .collect::<Result<_, _>>()?,
        Some(_) => return Err(invalid_plugins()),
    };
    if plugins.is_empty() {
        return Err(invalid_plugins());
    }
    for plugin in &plugins {
        type_of(plugin)?;
    }
    Ok(Configuration {
        name,
        version,
        plugins,
    })
}

/// Returns the plugin's type, which is the name of its binary.
pub(crate) fn type_of(plugin: &Map<String, Value>) -> Result<String, ConfigError> {
    let name = text_of(plugin, "type")?.ok_or(ConfigError::Missing("type"))?;
    if name.is_empty() || name.contains(['/', '\0']) || name.starts_with('.') {
        return Err(ConfigError::InvalidName {
            kind: "plugin",
            name,
        });
    }
    Ok(name)
}

fn text_of(object: &Map<String, Value>, key: &'static str) -> Result<Option<String>, ConfigError> {
    match object.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(ConfigError::WrongType {
            key,
            expected: "a string",
        }),
    }
}

impl Configuration {
    /// Returns whether any plugin declares the capability.
    pub fn can(&self, capability: &str) -> bool {
        let mut plugins = self.plugins.iter();
        plugins.any(|plugin| has_capability(plugin, capability))
    }

    /// Returns the binaries that the network needs: its plugins and their IPAM plugins.
    pub fn programs(&self) -> Vec<String> {
        let mut programs = Vec::new();
        for plugin in &self.plugins {
            let wrapped = plugin.get("delegate").and_then(Value::as_object);
            for one in [Some(plugin), wrapped].into_iter().flatten() {
                let addresses = one.get("ipam").and_then(Value::as_object);
                let both = [Some(one), addresses].into_iter().flatten();
                programs.extend(both.filter_map(|one| type_of(one).ok()));
            }
        }
        programs
    }

    /// Replaces Mesos' port mapper with its delegate if it is not installed. [`Self::map_ports`]
    /// then adds a substitute.
    pub fn unwrap_port_mapper(&mut self, is_installed: impl Fn(&str) -> bool) {
        for plugin in &mut self.plugins {
            let is_wrapper = type_of(plugin).is_ok_and(|name| name == MESOS_PORT_MAPPER);
            if is_wrapper
                && !is_installed(MESOS_PORT_MAPPER)
                && let Some(Value::Object(inner)) = plugin.get("delegate")
            {
                *plugin = inner.clone();
            }
        }
    }

    /// Adds `portmap` unless a plugin already maps ports.
    pub fn map_ports(&mut self) {
        if !self.can("portMappings") && !self.plugins.iter().any(maps_ports_of_mesos) {
            self.plugins.push(port_mapper());
        }
    }
}

pub(crate) fn has_capability(plugin: &Map<String, Value>, capability: &str) -> bool {
    let capabilities = plugin.get("capabilities");
    capabilities.and_then(|all| all.get(capability)) == Some(&Value::Bool(true))
}

/// Returns whether a plugin is or wraps Mesos' port mapper, which reads the ports from `args`.
fn maps_ports_of_mesos(plugin: &Map<String, Value>) -> bool {
    let is_it = type_of(plugin).is_ok_and(|name| name == MESOS_PORT_MAPPER);
    let inner = plugin.get("delegate").and_then(Value::as_object);
    is_it || inner.is_some_and(maps_ports_of_mesos)
}

/// Returns the `portmap` plugin, with SNAT so that mapped ports also work from the host itself.
pub(crate) fn port_mapper() -> Map<String, Value> {
    object(json!({
        "type": "portmap",
        "snat": true,
        "capabilities": {"portMappings": true},
    }))
}

pub(crate) fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(object) => object,
        _ => Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIDGE: &str = r#"{"name":"a","cniVersion":"0.3.1","type":"bridge"}"#;

    #[test]
    fn single_plugins_and_lists_are_read_under_common_file_names() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("10-a.conf", BRIDGE);
        write("10-a.conf~", BRIDGE);
        write(".10-a.conf.swp", "binary");
        write("10-a.conf.bak", BRIDGE);
        write(
            "20-b.conflist",
            &format!("\u{feff}{}", r#"{"name":"b","plugins":[{"type":"x"}]}"#),
        );
        write("c.json", r#"{"name":"c","type":"y"}"#);
        write("d", r#"{"name":"d","type":"y"}"#);
        write("e.conf", r#"{"name":"e","type":"#);
        write("f.conf", BRIDGE);
        fs::create_dir(dir.path().join("g.conf")).unwrap();
        let found = read(&[dir.path().into(), dir.path().join("absent")]);
        let names: Vec<&str> = found.networks.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["a", "b", "c", "d"]);
        assert_eq!(found.problems.len(), 3, "{:?}", found.problems);
        let problems: Vec<String> = found.problems.iter().map(Error::to_string).collect();
        assert!(problems[0].contains("e.conf") && problems[0].contains("line 1"));
        assert!(problems[1].contains("another file already defines the network 'a'"));
        assert_eq!(found.networks[0].version.as_deref(), Some("0.3.1"));
    }

    #[test]
    fn invalid_configuration_reports_the_cause() {
        for (text, why) in [
            ("[]", "object"),
            (r#"{"type":"x"}"#, "'name'"),
            (r#"{"name":"a/b","type":"x"}"#, "a/b"),
            (r#"{"name":"a"}"#, "'type'"),
            (r#"{"name":"a","type":"../x"}"#, "../x"),
            (r#"{"name":"a","plugins":[]}"#, "empty"),
            (r#"{"name":"a","plugins":[1]}"#, "objects"),
            (r#"{"name":1,"type":"x"}"#, "'name' must be a string"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn portmap_is_added_only_if_no_plugin_maps_ports() {
        let types = |text: &str, is_installed: bool| -> Vec<String> {
            let mut configuration = parse(text).unwrap();
            configuration.unwrap_port_mapper(|_| is_installed);
            configuration.map_ports();
            configuration
                .plugins
                .iter()
                .map(|one| type_of(one).unwrap())
                .collect()
        };
        assert_eq!(types(BRIDGE, true), ["bridge", "portmap"]);
        let able = r#"{"name":"a","plugins":[{"type":"x","capabilities":{"portMappings":true}}]}"#;
        assert_eq!(types(able, true), ["x"]);
        let mesos = r#"{"name":"a","type":"mesos-cni-port-mapper","delegate":{"type":"bridge"}}"#;
        assert_eq!(types(mesos, true), ["mesos-cni-port-mapper"]);
        assert_eq!(types(mesos, false), ["bridge", "portmap"]);
    }
}
