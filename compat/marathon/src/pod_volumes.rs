//! Converts the volumes of a pod. A pod mounts a volume per container, but a job mounts it in all
//! containers, at one path and in one mode.

use serde_json::{Value, json};

use crate::container::{EXTERNAL, WRITABLE};
use crate::source::Source;

/// The converted volumes of a pod.
#[derive(Debug)]
pub(crate) struct Volumes {
    /// The job's `volumes`.
    pub shared: Vec<Value>,
    /// The secret volumes of each container, in the form that apps use.
    pub secrets: Vec<Vec<Value>>,
}

struct Mount<'a> {
    source: Source<'a>,
    /// The index of the container.
    container: usize,
    path: String,
    is_read_only: bool,
}

pub(crate) fn convert<'a>(pod: &mut Source<'a>, containers: &mut [Source<'a>]) -> Volumes {
    let mut unused = Vec::new();
    for (container, fields) in containers.iter_mut().enumerate() {
        for mut source in fields.volumes("volumeMounts") {
            let (Some(name), Some(path)) = (source.text("name"), source.text("mountPath")) else {
                source.reject_volume("it needs 'name' and 'mountPath'");
                continue;
            };
            let is_read_only = source.flag("readOnly") == Some(true);
            unused.push((
                name,
                Mount {
                    source,
                    container,
                    path,
                    is_read_only,
                },
            ));
        }
    }
    let mut volumes = Volumes {
        shared: Vec::new(),
        secrets: vec![Vec::new(); containers.len()],
    };
    for mut volume in pod.objects("volumes") {
        let name = volume.text("name").unwrap_or_default();
        let mounts = unused.extract_if(.., |mount| mount.0 == name);
        let mounts: Vec<Mount<'_>> = mounts.map(|(_, mount)| mount).collect();
        if let Some(secret) = volume.text("secret") {
            for mount in &mounts {
                let file = json!({"containerPath": mount.path, "secret": secret});
                volumes.secrets[mount.container].push(file);
            }
        } else {
            volumes
                .shared
                .extend(shared(volume, &name, &mounts, containers.len()));
        }
    }
    for (_, mount) in unused {
        mount
            .source
            .reject_volume("the pod has no volume with this name");
    }
    volumes
}

fn shared(
    mut volume: Source<'_>,
    name: &str,
    mounts: &[Mount<'_>],
    containers: usize,
) -> Option<Value> {
    let Some(Mount { path, .. }) = mounts.first() else {
        volume.reject("no container mounts it");
        return None;
    };
    let mut converted = if let Some(host_path) = volume.text("host") {
        json!({"host_path": host_path, "path": path})
    } else if volume.has("persistent") {
        let mut persistent = volume.object("persistent");
        persistent.ignore_default("type", &[json!("root")]);
        persistent.note("", "the new volume is empty: copy the data from Marathon's");
        json!({"name": name, "path": path, "size": persistent.number("size")})
    } else if volume.has("external") {
        volume.reject_volume(EXTERNAL);
        return None;
    } else if containers > 1 {
        json!({ "path": path })
    } else {
        volume.reject_volume("a job without sidecars has no empty volumes; use the sandbox");
        return None;
    };
    let is_mounted = |container| mounts.iter().any(|it| it.container == container);
    if !(0..containers).all(is_mounted) || mounts.iter().any(|it| it.path != *path) {
        volume.note("", format!("all containers now have it, at '{path}'"));
    }
    // If the mounts differ, a failed write is safer than one that the pod has forbidden.
    let is_read_only =
        converted.get("host_path").is_some() && mounts.iter().any(|it| it.is_read_only);
    if is_read_only {
        converted["read_only"] = true.into();
    }
    for mount in mounts.iter().filter(|it| it.is_read_only != is_read_only) {
        match is_read_only {
            true => mount.source.note(
                "",
                "it is now read-only, like the other mounts of the volume",
            ),
            false => mount.source.note("readOnly", WRITABLE),
        }
    }
    Some(converted)
}
