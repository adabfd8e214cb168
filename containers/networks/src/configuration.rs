//! Network configurations: the files in which operators say which plugins make a network. They are
//! read for each container, so that a change counts from the next one on.

use std::fs;
use std::path::{Path, PathBuf};

use caprock_process::source;
use serde_json::{Map, Value, json};

/// Port mapper of Mesos, which wraps the plugin that does the rest.
const MESOS_PORT_MAPPER: &str = "mesos-cni-port-mapper";

/// A network, and how containers get into it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Configuration {
    pub name: String,
    /// Version of the specification; none is 0.1 or 0.2.
    pub version: Option<String>,
    /// In the order in which they add a container; never empty.
    pub plugins: Vec<Map<String, Value>>,
}

/// All networks of some folders, and why other files are none.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub networks: Vec<Configuration>,
    pub problems: Vec<String>,
}

/// Reads all configurations.
pub(crate) fn read(folders: &[PathBuf]) -> Found {
    let mut found = Found::default();
    for folder in folders {
        let entries = match fs::read_dir(folder) {
            Ok(entries) => entries,
            Err(error) => {
                found
                    .problems
                    .push(format!("{}: {error}", folder.display()));
                continue;
            }
        };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths.iter().filter(|path| is_configuration(path)) {
            let read = source::read_file(path).map_err(|error| error.to_string());
            let parsed = read.and_then(|text| {
                parse(&text).map_err(|error| format!("'{}': {error}", path.display()))
            });
            match parsed {
                Ok(one) if found.networks.iter().any(|other| other.name == one.name) => {
                    found.problems.push(format!(
                        "'{}': there is another file for the network '{}'",
                        path.display(),
                        one.name
                    ));
                }
                Ok(one) => found.networks.push(one),
                Err(problem) => found.problems.push(problem),
            }
        }
    }
    found
}

/// Mesos reads every file of the folder; copies that editors and packages leave are none.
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

/// Both forms, whatever the file is called: one plugin, or a list of them.
pub(crate) fn parse(text: &str) -> Result<Configuration, String> {
    let value: Value = serde_json::from_str(text).map_err(|error| format!("no JSON: {error}"))?;
    let Value::Object(mut object) = value else {
        return Err("not a JSON object".into());
    };
    let name = text_of(&object, "name")?.ok_or("'name' is missing")?;
    if name.trim().is_empty() || name.contains(['/', '\0']) {
        return Err(format!("'{name}' is no name for a network"));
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
                _ => Err("'plugins' is to be a list of objects".to_string()),
            })
            .collect::<Result<_, _>>()?,
        Some(_) => return Err("'plugins' is to be a list".into()),
    };
    if plugins.is_empty() {
        return Err("'plugins' is empty".into());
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

/// The plugin's name, which is that of its program.
pub(crate) fn type_of(plugin: &Map<String, Value>) -> Result<String, String> {
    let name = text_of(plugin, "type")?.ok_or("'type', the name of the plugin, is missing")?;
    if name.is_empty() || name.contains(['/', '\0']) || name.starts_with('.') {
        return Err(format!("'{name}' is no name of a plugin"));
    }
    Ok(name)
}

fn text_of(object: &Map<String, Value>, key: &str) -> Result<Option<String>, String> {
    match object.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(format!("'{key}' is to be a text")),
    }
}

impl Configuration {
    /// Whether a plugin says that it takes what the agent knows about a container.
    pub fn can(&self, capability: &str) -> bool {
        let mut plugins = self.plugins.iter();
        plugins.any(|plugin| has_capability(plugin, capability))
    }

    /// The programs that it needs: its plugins, and those that give them addresses.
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

    /// Takes the plugin that the port mapper of Mesos wraps in its place, where that is not
    /// installed: `map_ports` does its work.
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

    /// Sees to it that host ports are mapped: a network that has no plugin for that gets one.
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

/// It reads the ports from what Mesos tells all plugins; others may wrap it.
fn maps_ports_of_mesos(plugin: &Map<String, Value>) -> bool {
    let is_it = type_of(plugin).is_ok_and(|name| name == MESOS_PORT_MAPPER);
    let inner = plugin.get("delegate").and_then(Value::as_object);
    is_it || inner.is_some_and(maps_ports_of_mesos)
}

/// The plugin that maps ports of the host, also for those who call the host from itself.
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
    fn files_in_the_forms_and_names_that_operators_use() {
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
        assert!(found.problems[0].contains("e.conf") && found.problems[0].contains("line 1"));
        assert!(found.problems[1].contains("another file for the network 'a'"));
        assert_eq!(found.networks[0].version.as_deref(), Some("0.3.1"));
    }

    #[test]
    fn what_is_no_configuration_says_why() {
        for (text, why) in [
            ("[]", "object"),
            (r#"{"type":"x"}"#, "'name'"),
            (r#"{"name":"a/b","type":"x"}"#, "a/b"),
            (r#"{"name":"a"}"#, "'type'"),
            (r#"{"name":"a","type":"../x"}"#, "../x"),
            (r#"{"name":"a","plugins":[]}"#, "empty"),
            (r#"{"name":"a","plugins":[1]}"#, "objects"),
            (r#"{"name":1,"type":"x"}"#, "'name' is to be a text"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn ports_are_mapped_by_whoever_can() {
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
