//! Finds lock files in the directories that each confined task has to itself. Such a lock excludes
//! nothing, and no error says so.

use std::path::Path;

use caprock_jobs::Problem;
use caprock_jobs::spec::{Contents, Spec};
use caprock_model::{Confinement, Protection};

const PRIVATE: [&str; 3] = ["/tmp/", "/var/tmp/", "/dev/shm/"];
const LOCKERS: [&str; 4] = ["flock", "lockfile", "dotlockfile", "setlock"];
const LOCK_NAMES: [&str; 5] = ["lock", "locks", "lck", "lockfile", "lockdir"];

pub(crate) fn warning(spec: &Spec, confinement: Confinement) -> Option<Problem> {
    if !confinement.has(Protection::Tmp) {
        return None;
    }
    let files = spec.files.values().filter_map(|it| match &it.contents {
        Contents::Text(text) | Contents::Template(text) => Some(("files", text.as_str())),
        Contents::Secret(_) => None,
    });
    let args = Vec::from_iter(spec.args.iter().map(|it| it.text())).join(" ");
    let texts = [("command", spec.command.as_str()), ("args", &args)];
    let is_private = |path: &&str| {
        let mut volumes = spec.volumes.iter();
        PRIVATE.iter().any(|dir| path.starts_with(dir))
            && !volumes.any(|it| Path::new(path).starts_with(&it.path))
    };
    texts.into_iter().chain(files).find_map(|(field, text)| {
        let lines = text.lines().filter(|it| !it.trim_start().starts_with('#'));
        let path = lines.flat_map(locks_in).find(is_private)?;
        let path: String = path.escape_debug().take(100).collect();
        let text = format!(
            "a lock on '{path}' does not exclude other tasks, because each has its own temporary \
             directories: put it in a directory that they share"
        );
        Some(Problem { field, text })
    })
}

/// Returns the words that are named like a lock, or that a locking program takes as its file.
fn locks_in(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| c.is_whitespace() || "\"'=<>;&|(),".contains(c));
    let mut follows_locker = false;
    words.filter(move |word| {
        if word.starts_with('-') || word.bytes().all(|it| it.is_ascii_digit()) {
            return false;
        }
        let program = word.rsplit('/').next().unwrap_or_default();
        let mut parts = word.split(|c: char| !c.is_ascii_alphabetic());
        std::mem::replace(&mut follows_locker, LOCKERS.contains(&program))
            || parts.any(|part| LOCK_NAMES.contains(&part))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_in_a_private_directory_causes_a_warning() {
        for (command, warns) in [
            ("/usr/bin/flock -w 5 /var/tmp/ledger make", true),
            ("exec 9>/tmp/ledger.lock; flock 9", true),
            ("LOCK='/dev/shm/locks/a'", true),
            ("flock /srv/ledger.lock sort -o /tmp/sorted", false),
            ("cp /tmp/blocks /srv/tmp/a.lock", false),
            ("# flock /tmp/old\ntrue", false),
        ] {
            let spec = Spec::new("job", command);
            let found = warning(&spec, Confinement::FULL);
            assert_eq!(found.is_some(), warns, "{command}");
            assert!(warning(&spec, Confinement::FULL.without([Protection::Tmp])).is_none());
        }
    }
}
