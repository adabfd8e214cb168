//! Looks for repeated keys in the files that the agent reads for each container.
//!
//! There is no previous content to keep, and a launch must not fail, so they are only reported.

use std::fs;
use std::path::PathBuf;

use caprock_process::{doubtful_files, json_keys, source};

use crate::config::AgentConfig;

/// Checks the files as they are now. Their users report those that are unreadable. This blocks.
pub(super) fn check(AgentConfig { containers, .. }: &AgentConfig) {
    let logins = containers.docker_config.as_deref();
    if let Some(file) = logins.filter(|it| source::can_read_again(it)) {
        let text = source::read(file).unwrap_or_default();
        doubtful_files::tolerate("--docker-config", &json_keys::repeated(&text));
    }
    for (flag, directories) in [
        (
            "--seccomp-config-dir",
            containers.seccomp_config_dir.as_slice(),
        ),
        (
            "--network-cni-config-dir",
            &containers.network_cni_config_dir,
        ),
        ("--cdi-spec-dirs", &containers.cdi_spec_dirs),
    ] {
        doubtful_files::tolerate(flag, &mistakes_in(directories));
    }
}

fn mistakes_in(directories: &[PathBuf]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in directories
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten()
    {
        let path = entry.path();
        if is_in_use(&entry.file_name().to_string_lossy()) && path.is_file() {
            let keys = json_keys::repeated(&source::read_file(&path).unwrap_or_default());
            found.extend(keys.iter().map(|it| format!("{}: {it}", path.display())));
        }
    }
    found
}

/// Returns false for the backups that editors and packages leave.
fn is_in_use(name: &str) -> bool {
    let is_known = match name.rsplit_once('.') {
        Some((_, extension)) => matches!(extension, "json" | "conf" | "conflist"),
        None => !name.ends_with('~'),
    };
    is_known && !name.starts_with(['.', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_key_is_reported_with_its_file_unless_that_is_a_backup() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["net.conflist", "net.conflist.bak", "net~"] {
            fs::write(dir.path().join(name), r#"{"plugins": [], "plugins": []}"#).unwrap();
        }
        let found = mistakes_in(&[dir.path().join("missing"), dir.path().to_owned()]);
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("net.conflist: the key 'plugins'"));
    }
}
