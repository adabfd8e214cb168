//! The image, Docker parameters and volumes of an app.

use serde_json::{Value, json};

use crate::Job;
use crate::app::{Secrets, secret, set, set_in};
use crate::source::Source;

pub(crate) fn convert(
    mut container: Source<'_>,
    mut docker: Source<'_>,
    secrets: &Secrets,
    job: &mut Job,
) {
    let kind = container.text("type");
    let is_docker = kind.is_none_or(|kind| kind != "MESOS") && docker.has("image");
    set(job, "image", docker.text("image"));
    let login = secret(&mut docker.object("pullConfig"), secrets);
    set(job, "image_secret", login);
    docker.unsupported("credential", "store a Docker config.json as 'image_secret'");
    set(
        job,
        "force_pull",
        docker.flag("forcePullImage").filter(|it| *it),
    );
    docker.unsupported("privileged", "jobs cannot be privileged");
    for mut parameter in docker.objects("parameters") {
        let key = parameter.text("key").unwrap_or_default();
        let value = parameter.text("value").unwrap_or_default();
        match (key.as_str(), value.split_once('=')) {
            ("env" | "e", Some((name, value))) => set_in(job, "env", name, value),
            ("label", Some((name, value))) => set_in(job, "labels", name, value),
            ("stop-signal", _) => set(job, "stop_signal", value),
            ("user" | "u", _) => {
                let (user, group) = value.split_once(':').unwrap_or((&value, ""));
                set(job, "user", user);
                if !group.is_empty() {
                    parameter.note("", "the group is not translated: a job sets only the user");
                }
            }
            ("volume" | "v" | "mount" | "volumes-from", _) => {
                parameter.reject_volume("a job declares its mounts in 'volumes'");
            }
            _ => parameter.reject(&format!(
                "the converter has no rule for this use of '{key}'"
            )),
        }
    }
    // Docker runs a container as the user of its image.
    let keeps_user = is_docker && !job.contains_key("user") && !job.contains_key("image_secret");
    set(job, "image_user", keeps_user.then_some(true));
    volumes(&mut container, is_docker && !keeps_user, secrets, job);
}

pub(crate) const EXTERNAL: &str = "jobs have only host volumes and persistent volumes";
pub(crate) const WRITABLE: &str =
    "not translated: only a directory of the host can be read-only, so this volume is writable";

/// `created_paths` is set if Docker created missing host paths, and the job will not.
fn volumes(container: &mut Source<'_>, created_paths: bool, secrets: &Secrets, job: &mut Job) {
    let mut all = container.volumes("volumes");
    // Handle persistent volumes first, because other entries refer to them.
    all.sort_by_key(|volume| !volume.has("persistent"));
    let mut volumes: Vec<Value> = Vec::new();
    for mut volume in all {
        let Some(path) = volume.text("containerPath") else {
            volume.reject_volume("it has no 'containerPath'");
            continue;
        };
        let is_read_only = volume
            .text("mode")
            .is_some_and(|mode| !mode.eq_ignore_ascii_case("RW"));
        if volume.has("external") {
            volume.reject_volume(EXTERNAL);
        } else if volume.has("persistent") {
            let mut persistent = volume.object("persistent");
            persistent.ignore_default("type", &[json!("root")]);
            let size = persistent.number("size");
            persistent.note("", "the new volume is empty: copy the data from Marathon's");
            let name = path.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            let name = name.trim_matches('-');
            volumes.push(json!({"name": name, "path": path, "size": size}));
            if is_read_only {
                volume.note("mode", WRITABLE);
            }
        } else if volume.has("secret") {
            if let Some(secret) = secret(&mut volume, secrets) {
                set_in(job, "files", &path, json!({ "secret": secret }));
            } else {
                volume.reject_volume("its secret is not declared");
            }
        } else if let Some(host_path) = volume.text("hostPath") {
            // A relative host path mounts a persistent volume at an absolute path in the image.
            let is_target = |other: &&mut Value| other["path"] == host_path.as_str();
            if host_path.starts_with('/') {
                let mut mount = json!({"host_path": host_path, "path": path});
                if is_read_only {
                    mount["read_only"] = true.into();
                }
                volumes.push(mount);
                if created_paths {
                    let text = "Docker created a missing path, but now it must exist on the agent";
                    volume.note("hostPath", text);
                }
            } else if let Some(persistent) = volumes.iter_mut().find(is_target) {
                persistent["path"] = path.into();
                if is_read_only {
                    volume.note("mode", WRITABLE);
                }
            } else {
                volume
                    .reject_volume("a host path must be absolute; for a fetched file, use 'files'");
            }
        } else {
            volume.reject_volume(EXTERNAL);
        }
    }
    set(job, "volumes", volumes);
}
