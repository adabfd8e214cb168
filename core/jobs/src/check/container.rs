//! Validates the fields that set up a task's container: secrets, files, volumes and the network.

use std::collections::BTreeSet;

use super::{NAME_MAX, Problem, problem};
use crate::spec::{Contents, File, Spec, Volume, signal_name};

/// Maximum number of files and volumes together, and of secrets.
const ENTRIES_MAX: usize = 100;
/// Maximum size of all inline files. The description of every task contains them.
const TEXT_BYTES_MAX: usize = 64 * 1024;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    check_image(spec)?;
    check_secrets(spec)?;
    check_paths(spec)?;
    check_volumes(spec)?;
    check_network(spec)?;
    match spec.stop_signal.as_deref().map(signal_name) {
        Some(Err(error)) => problem("stop_signal", error.0),
        _ => Ok(()),
    }
}

fn check_image(spec: &Spec) -> Result<(), Problem> {
    let is_cut_off = |image: &&String| image.trim().is_empty() || image.ends_with([':', '@', '/']);
    if let Some(image) = spec.image.as_ref().filter(is_cut_off) {
        let text = format!("'{image}' is incomplete: write an image such as debian:13");
        return problem("image", text);
    }
    let settings = [
        ("image_secret", spec.image_secret.is_some()),
        ("force_pull", spec.force_pull),
        ("image_user", spec.image_user),
    ];
    if let Some((field, _)) = settings.iter().find(|it| it.1 && !spec.has_image()) {
        return problem(field, "there is no 'image': add one, or remove this");
    }
    if spec.image_user && (spec.image_secret.is_some() || !spec.sidecars.is_empty()) {
        let text = "it cannot be used with 'image_secret' or 'sidecars': set 'user' to the UID";
        return problem("image_user", text);
    }
    Ok(())
}

fn check_secrets(spec: &Spec) -> Result<(), Problem> {
    for (count, (field, name)) in spec.secret_names().enumerate() {
        if count == ENTRIES_MAX {
            return problem(field, format!("a job can use up to {ENTRIES_MAX} secrets"));
        }
        if name.contains('@') {
            let text = format!("a job uses only the secrets of its team: remove '@' from '{name}'");
            return problem(field, text);
        }
        if let Err(error) = caprock_model::secrets::check_name(name) {
            return problem(field, error.to_string());
        }
    }
    Ok(())
}

fn check_paths(spec: &Spec) -> Result<(), Problem> {
    let files = spec.files.keys().map(|path| ("files", path));
    let volumes = spec.volumes.iter().map(|volume| ("volumes", &volume.path));
    let mut seen = BTreeSet::new();
    for (field, path) in files.chain(volumes) {
        let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
        let parts: Vec<&str> = parts.collect();
        let is_absolute = path.starts_with('/');
        let text = if parts.is_empty() || parts.contains(&"..") || path.contains('\0') {
            format!("invalid path '{path}': write one such as 'data' or '/etc/app', without '..'")
        } else if !is_absolute && matches!(parts[0], "stdout" | "stderr") {
            format!("'{path}' holds the output of the task: choose another path")
        } else if !seen.insert((is_absolute, parts)) {
            format!("the path '{path}' is used twice: change one of the two")
        } else if seen.len() > ENTRIES_MAX {
            format!("a job can have up to {ENTRIES_MAX} files and volumes")
        } else {
            continue;
        };
        return problem(field, text);
    }
    let size = |file: &File| match &file.contents {
        Contents::Text(text) | Contents::Template(text) => text.len(),
        Contents::Secret(_) => 0,
    };
    let size: usize = spec.files.values().map(size).sum();
    if size > TEXT_BYTES_MAX {
        let text = format!("they have {size} bytes, more than {TEXT_BYTES_MAX}: use 'fetch'");
        return problem("files", text);
    }
    Ok(())
}

fn check_volumes(spec: &Spec) -> Result<(), Problem> {
    let mut names = BTreeSet::new();
    for volume in &spec.volumes {
        let is_repeated = volume.name.as_ref().is_some_and(|it| !names.insert(it));
        let repeated = is_repeated.then_some("its name is used twice: change one of the two");
        if let Some(text) = volume_problem(spec, volume).or(repeated) {
            return problem("volumes", format!("'{}': {text}", volume.path));
        }
    }
    Ok(())
}

fn volume_problem(spec: &Spec, volume: &Volume) -> Option<&'static str> {
    let (name, size) = match (&volume.host_path, &volume.name, volume.size) {
        (Some(path), None, None) => {
            let is_valid = path.starts_with('/') && !path.contains('\0');
            return (!is_valid).then_some("'host_path' must be an absolute path");
        }
        (None, None, None) if !spec.sidecars.is_empty() && !volume.read_only => return None,
        (None, Some(name), Some(size)) => (name, size.0),
        _ => return Some("set either 'name' and 'size' for a persistent volume, or 'host_path'"),
    };
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    Some(
        if name.is_empty() || name.len() > NAME_MAX || !name.chars().all(fits) {
            "invalid name: use up to 64 letters, digits, '-' and '_'"
        } else if !(1.0..=1e12).contains(&size) {
            "'size' is out of range: use 1MB or more"
        } else if volume.read_only {
            "a persistent volume starts empty and cannot be read-only: remove 'read_only'"
        } else if spec.service.is_none() || spec.every_agent {
            "persistent volumes are for services with a 'count': use 'host_path' instead"
        } else {
            return None;
        },
    )
}

fn check_network(spec: &Spec) -> Result<(), Problem> {
    if spec.network.as_ref().is_some_and(|it| it.trim().is_empty()) {
        return problem(
            "network",
            "it is empty: write host, bridge or the name of a CNI network",
        );
    }
    let mut numbers = BTreeSet::new();
    for (name, number) in &spec.container_ports {
        let text = if spec.own_network().is_none() {
            "ports are not mapped on the host network: add 'network: bridge'".to_owned()
        } else if !spec.named_ports.contains_key(name) {
            format!("there is no port '{name}': add '{name}: auto' to 'named_ports'")
        } else if *number == 0 || !numbers.insert(number) {
            format!("port {number} is 0 or is used twice: change it")
        } else {
            continue;
        };
        return problem("container_ports", text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn mistakes_are_rejected_with_a_remedy() {
        let volume = |fields| json!({"service": true, "volumes": fields});
        let data = json!({"name": "data", "path": "a", "size": "1GB"});
        for (mut fields, expected) in [
            (
                json!({"secrets": {"A": "my password"}}),
                "invalid secret name",
            ),
            (
                json!({"secrets": {"A": "a"}, "env": {"A": "b"}}),
                "also in 'env'",
            ),
            (json!({"image": "shop:"}), "'shop:' is incomplete"),
            (json!({"image_secret": "login"}), "there is no 'image'"),
            (json!({"files": {"../x": ""}}), "without '..'"),
            (json!({"files": {"./stdout": ""}}), "holds the output"),
            (json!({"files": {"a/b": "", "a//b/": ""}}), "used twice"),
            (json!({"files": {"a": "x".repeat(65_537)}}), "use 'fetch'"),
            (json!({"volumes": data}), "for services"),
            (volume(json!({"path": "a", "size": 1})), "set either"),
            (volume(json!({"path": "a", "host_path": "b"})), "absolute"),
            (
                volume(json!([data, {"name": "data", "path": "b", "size": 1}])),
                "name is used twice",
            ),
            (
                json!({"container_ports": {"http": 80}}),
                "add 'network: bridge'",
            ),
            (
                json!({"network": "bridge", "container_ports": {"http": 80}}),
                "'named_ports'",
            ),
            (
                json!({"fetch": {"uri": "/a", "sha256": "abc"}}),
                "sha256sum",
            ),
            (json!({"stop_signal": "SIGSTOP"}), "use one of SIGHUP"),
            (json!({"role": "a b"}), "role: "),
        ] {
            (fields["name"], fields["command"], fields["user"]) =
                ("a".into(), "b".into(), "c".into());
            let (spec, _) = crate::read(fields).unwrap();
            let text = crate::check(&spec).unwrap_err().to_string();
            assert!(text.contains(expected), "{text}");
        }
    }
}
