//! Gives the inputs of a task their further paths. They are links, so `cp -r`, `find` and `tar` see
//! each file once.
//!
//! `inputs/JOB/0` cannot point to `inputs/JOB`, because a program that follows links, such as
//! Python's `copytree`, would loop. It points to a directory outside `inputs`, which has a link to
//! each of the other entries. These links are absolute, so that a copy of one still leads there.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use caprock_model::job_task::{INDEX_LINKS, INPUTS_DIRECTORY, InputLinks};

const INDEX: &str = "0";

/// Adds the links to a sandbox whose trees are unpacked. Its task finds it at `seen_at`.
pub(super) fn add(links: &InputLinks, sandbox: &Path, seen_at: &Path) -> io::Result<()> {
    for directory in &links.single_tasks {
        add_index(directory, sandbox, seen_at)?;
    }
    for (name, directory) in &links.aliases {
        let link = sandbox.join(INPUTS_DIRECTORY).join(name);
        unless_present(symlink(directory, link))?;
    }
    Ok(())
}

fn add_index(directory: &str, sandbox: &Path, seen_at: &Path) -> io::Result<()> {
    let [input, mirror] = [INPUTS_DIRECTORY, INDEX_LINKS].map(|it| Path::new(it).join(directory));
    let entries = fs::read_dir(sandbox.join(&input))?.map(|entry| Ok(entry?.file_name()));
    let names = entries.collect::<io::Result<Vec<_>>>()?;
    if names.iter().any(|name| name == INDEX) {
        return Ok(());
    }
    for path in [sandbox.join(INDEX_LINKS), sandbox.join(&mirror)] {
        // The user of an image may differ from this process's, whose umask is the agent's.
        let open = |()| fs::set_permissions(&path, Permissions::from_mode(0o755));
        unless_present(fs::create_dir(&path).and_then(open))?;
    }
    for name in names {
        let target = seen_at.join(&input).join(&name);
        unless_present(symlink(target, sandbox.join(&mirror).join(name)))?;
    }
    symlink(seen_at.join(mirror), sandbox.join(input).join(INDEX))
}

/// A file of the workspace keeps its place.
fn unless_present(created: io::Result<()>) -> io::Result<()> {
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Adds the links of the job `count`, which is written as `17`, and runs a script.
    fn run(files: &[&str], script: &str) -> String {
        let sandbox = tempfile::tempdir().unwrap();
        for file in files {
            let path = sandbox.path().join("inputs").join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{file}\n")).unwrap();
        }
        let links = InputLinks {
            single_tasks: vec!["17".to_owned()],
            aliases: vec![("count".to_owned(), "17".to_owned())],
        };
        add(&links, sandbox.path(), sandbox.path()).unwrap();
        let mut shell = Command::new("sh");
        let output = shell.args(["-ec", script]).current_dir(&sandbox).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn single_task_has_an_index_and_no_walk_repeats_a_file_or_loops() {
        for (script, expected) in [
            ("cat inputs/count/*/rows", "17/rows\n"),
            ("cat inputs/17/0/out/a", "17/out/a\n"),
            ("cp -r inputs/17/0/out copy; cat copy/a", "17/out/a\n"),
            ("find inputs -name rows", "inputs/17/rows\n"),
            ("find . -type f -name rows", "./inputs/17/rows\n"),
            ("grep -rh out inputs", "17/out/a\n"),
            ("cp -r inputs copy; find copy -name a", "copy/17/out/a\n"),
            ("cp -rL inputs/17 copy; ls copy/0", "out\nrows\n"),
        ] {
            assert_eq!(run(&["17/rows", "17/out/a"], script), expected, "{script}");
        }
    }

    #[test]
    fn links_replace_nothing() {
        let files = ["17/0", "count/own"];
        let script = "cat inputs/17/0; ls inputs/count; ls -A";
        assert_eq!(run(&files, script), "17/0\nown\ninputs\n");
    }
}
