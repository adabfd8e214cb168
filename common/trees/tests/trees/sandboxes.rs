//! What a task has written, as opposed to what it was given.

use std::fs;
use std::io::{self, Cursor};
use std::path::Path;

use caprock_trees::changes::Given;
use caprock_trees::download::read_entries;
use caprock_trees::sandbox::{SEPARATOR, Sandbox, patterns_that_keep};
use caprock_trees::{Selection, unpack_new};

use super::{directory, names, packed, unpack};

/// Packs everything in a directory.
fn whole(directory: &Path) -> Vec<u8> {
    packed(&Selection::paths(directory, &[".".to_owned()]).expect("a selection"))
}

#[test]
fn task_submits_every_file_of_its_workspace_and_none_of_its_agent() {
    let project = directory(&[
        (".gitignore", "*.csv\ndata"),
        ("a: [é].csv", ""),
        ("data/deep/kept", ""),
    ]);
    let sandbox = directory(&[("stdout", ""), ("stderr.1", ""), ("key", "")]);
    let entries = unpack_new(&whole(project.path())[..], sandbox.path(), Path::new("")).unwrap();
    let mut patterns = patterns_that_keep(sandbox.path(), &entries);
    patterns.push("/key".to_owned());
    for name in ["new.csv", "new.txt", "data/deep/downloaded"] {
        fs::write(sandbox.path().join(name), "").unwrap();
    }
    let sandbox = Sandbox {
        directory: sandbox.path().canonicalize().unwrap(),
        patterns: patterns.join(SEPARATOR),
    };
    let selection = Selection::workspace_in(Some(&sandbox), &sandbox.directory, &[]).unwrap();
    assert_eq!(
        names(&packed(&selection)),
        ".gitignore a: [é].csv data data/deep data/deep/kept new.txt"
    );
}

#[test]
fn copy_of_a_sandbox_has_only_what_differs_from_the_workspace() {
    let long = "x".repeat(300_000);
    let files = [
        ("a/late", &*long),
        ("a/same", &long),
        ("link", "->a"),
        ("size", "1"),
    ];
    let (workspace, sandbox) = (
        whole(directory(&files).path()),
        directory(&[("stdout", "")]),
    );
    unpack(&workspace, sandbox.path()).unwrap();
    let edited = format!("{}y", &long[1..]);
    let written = [
        ("a/late", &*edited),
        ("key", ""),
        ("new", ""),
        ("size", "12"),
    ];
    for (name, content) in written {
        fs::write(sandbox.path().join(name), content).unwrap();
    }
    let mut given = Given::new(Some(Cursor::new(&workspace)), vec!["key".into()]).unwrap();
    let archive = whole(sandbox.path());
    // The tasks of an array share it.
    for _ in 0..2 {
        let (mut found, mut archive) = (Vec::new(), tar::Archive::new(&archive[..]));
        let read = read_entries(archive.entries().unwrap(), &mut |item, content| {
            given.pass_on(item, content, &mut |item, content| {
                found.push((
                    item.path.display().to_string(),
                    io::read_to_string(content)?,
                ));
                Ok(())
            })
        });
        read.unwrap();
        let found = found.iter().map(|(name, content)| (&**name, &**content));
        assert!(found.eq([written[0], written[2], written[3]]));
    }
}
