//! Which files a workspace or a result has.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use caprock_trees::{Selection, Surroundings, pack};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::{directory, names, packed, unpack, workspace};

fn make_fifo(path: &Path) {
    mknodat(CWD, path, FileType::Fifo, Mode::RWXU, 0).expect("a FIFO");
}

#[test]
fn caprockignore_overrides_gitignore_at_every_level() {
    let project = directory(&[
        (".gitignore", "\u{feff}token\r\ndata\r\n*.log\r\n{{a}}\r\n"),
        (
            ".caprockignore",
            "!data/\n/notes\n!.git\n!deep/kept.tmp\nmodel",
        ),
        (".env.example", ""),
        (".git/config", ""),
        ("data/a", ""),
        ("deep/.git", "gitdir: elsewhere"),
        ("deep/.gitignore", "!own.log\n*.tmp"),
        ("deep/a.log", ""),
        ("deep/a.tmp", ""),
        ("deep/kept.tmp", ""),
        ("deep/notes", ""),
        ("deep/own.log", ""),
        ("empty/", ""),
        ("notes", ""),
        ("out/model", ""),
        ("token", ""),
        ("{{a}}", ""),
    ]);
    make_fifo(&project.path().join("pipe"));
    let selection = Selection::workspace(project.path(), &["./out/model/".to_owned()]).unwrap();
    assert_eq!(
        names(&packed(&selection)),
        ".caprockignore .env.example .gitignore data data/a deep deep/.gitignore deep/kept.tmp \
         deep/notes deep/own.log empty out"
    );
    let ignored = ".git notes pipe token {{a}} deep/.git deep/a.log deep/a.tmp out/model";
    let ignored: Vec<PathBuf> = ignored.split(' ').map(PathBuf::from).collect();
    assert_eq!(selection.ignored(), ignored);
}

#[test]
fn subdirectory_follows_its_repository_unless_that_ignores_it() {
    let outer = directory(&[
        (".gitignore", "a"),
        ("plain/a", ""),
        ("repository/.git/info/exclude", "mine"),
        ("repository/app/mine", ""),
        ("repository/.gitignore", ".env\n/app/b\ndist\n*.js"),
        ("repository/app/.env", ""),
        ("repository/app/a", ""),
        ("repository/app/b", ""),
        ("repository/dist/a.js", ""),
    ]);
    let of = |path: &str| names(&workspace(&outer.path().join(path)));
    assert_eq!(of("repository/app"), "a");
    assert_eq!(of("repository/dist"), "a.js");
    assert_eq!(of("plain"), "a");
}

#[test]
fn workspace_that_would_differ_on_an_agent_is_refused() {
    let cases: [(&[(&str, &str)], &str); 8] = [
        (&[("a", "->/usr")], "the link 'a'"),
        (&[("d/a", "->../../x")], "the link 'd/a'"),
        (&[("d/up", "->.."), ("a", "->d/up/..")], "the link 'a'"),
        (
            &[(".gitignore", "b"), ("b", ""), ("a", "->b")],
            "the line !/b ",
        ),
        (
            &[(".gitignore", "d"), ("d/b", ""), ("a", "->d/b")],
            "the line !/d ",
        ),
        (&[("stdout", "")], "'stdout'"),
        (&[("stderr.1", "")], "'stderr.1'"),
        (&[(".gitignore", "t\0o\0k\0")], "UTF-8"),
    ];
    for (files, cause) in cases {
        let error = Selection::workspace(directory(files).path(), &[]).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let fine = directory(&[
        (".gitignore", "python"),
        ("d/a", "->../stdout.c"),
        ("loop", "->loop"),
        ("python", "->/usr/bin/python3"),
        ("stdout.c", ""),
    ]);
    let listed = names(&workspace(fine.path()));
    assert_eq!(listed, ".gitignore d d/a loop stdout.c");
}

#[test]
fn result_has_nothing_from_outside_its_sandbox() {
    let outer = directory(&[
        ("private/key", "secret"),
        ("sandbox/absolute", "->/usr"),
        ("sandbox/escape", "->../private"),
        ("sandbox/latest", "->runs/7"),
        ("sandbox/runs/7/key", "->../../../private/key"),
        ("sandbox/runs/7/model", "weights"),
    ]);
    let sandbox = outer.path().join("sandbox");
    make_fifo(&sandbox.join("pipe"));
    let missing = ["absolute", "escape", "escape/key", "pipe", "absent"].map(String::from);
    let present = ["latest/model", "latest", "runs/7/model"].map(String::from);
    let selection = Selection::paths(&sandbox, &[&missing[..], &present[..]].concat()).unwrap();
    assert_eq!(selection.missing(), missing);
    let tree = packed(&selection);
    let expected = "latest latest/key latest/model runs runs/7 runs/7/model";
    assert_eq!(names(&tree), expected);
    assert!(!String::from_utf8_lossy(&tree).contains("secret"));
    assert!(Selection::paths(&sandbox, &["../private".to_owned()]).is_err());
}

#[test]
fn link_from_a_result_to_the_rest_of_its_sandbox_gets_its_content() {
    let sandbox = directory(&[
        ("out/absolute", "->/mnt/sandbox/runs/model"),
        ("out/best", "->../runs/model"),
        ("out/near", "->best.txt"),
        ("out/best.txt", "7"),
        ("out/runs", "->../runs"),
        ("out/up", "->.."),
        ("runs/back", "->../out"),
        ("runs/model", "weights"),
    ]);
    let surroundings = Surroundings {
        aliases: vec!["/mnt/sandbox".into()],
        ..Surroundings::default()
    };
    let selection = Selection::results(sandbox.path(), surroundings, &["out".to_owned()]).unwrap();
    let copy = directory(&[]);
    unpack(&packed(&selection)[..], copy.path()).unwrap();
    for name in ["out/absolute", "out/best", "out/runs/model"] {
        assert_eq!(fs::read(copy.path().join(name)).unwrap(), b"weights");
    }
    for name in ["out/near", "out/up", "out/runs/back"] {
        assert!(copy.path().join(name).is_symlink(), "{name}");
    }
}

#[test]
fn files_that_are_swapped_after_the_selection_are_left_out() {
    let outer = directory(&[
        ("private/key", "secret"),
        ("sandbox/directory/key", ""),
        ("sandbox/file", ""),
        ("sandbox/pipe", ""),
    ]);
    let sandbox = outer.path().join("sandbox");
    let selection = Selection::paths(&sandbox, &[".".to_owned()]).unwrap();
    fs::remove_dir_all(sandbox.join("directory")).unwrap();
    fs::remove_file(sandbox.join("file")).unwrap();
    fs::remove_file(sandbox.join("pipe")).unwrap();
    symlink("../private", sandbox.join("directory")).unwrap();
    symlink("../private/key", sandbox.join("file")).unwrap();
    make_fifo(&sandbox.join("pipe"));
    assert_eq!(names(&packed(&selection)), "directory");
}

/// Changes the size of a file whenever it receives bytes.
struct Resizing(fs::File, u64);

impl Write for Resizing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.set_len(self.1)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn only_a_file_of_a_sandbox_may_grow_while_it_is_read() {
    for (is_workspace, size, is_accepted) in [
        (true, 2 << 20, false),
        (false, 2 << 20, true),
        (false, 0, false),
    ] {
        let project = directory(&[]);
        let file = fs::File::create(project.path().join("log")).unwrap();
        file.set_len(1 << 20).unwrap();
        let selection = if is_workspace {
            Selection::workspace(project.path(), &[])
        } else {
            Selection::paths(project.path(), &["log".to_owned()])
        };
        match pack(&selection.unwrap(), Resizing(file, size)) {
            Ok(()) => assert!(is_accepted),
            Err(error) => assert!(!is_accepted && error.to_string().contains("'log' changed")),
        }
    }
}

#[test]
fn result_keeps_its_permissions_and_a_log_its_end() {
    let (sandbox, copy) = (directory(&[("stdout", "first last")]), directory(&[]));
    let mode = fs::Permissions::from_mode(0o4460);
    fs::set_permissions(sandbox.path().join("stdout"), mode).unwrap();
    let mut selection = Selection::paths(sandbox.path(), &["stdout".to_owned()]).unwrap();
    selection.keep_last(4);
    unpack(&packed(&selection)[..], copy.path()).unwrap();
    let copied = &super::snapshot(copy.path())[Path::new("stdout")];
    assert_eq!(*copied, (0o100_460, b"last".to_vec()));
}

#[test]
fn ignore_file_may_have_any_line_ends() {
    for patterns in ["key\ntoken\n", "key\r\ntoken\r\n", "key\rtoken\r"] {
        let files = [(".gitignore", patterns), ("key", ""), ("token", "")];
        let selection = Selection::workspace(directory(&files).path(), &[]).unwrap();
        assert_eq!(selection.files(), 1, "{patterns:?}");
    }
}

#[test]
fn owner_decides_whether_an_existing_result_is_sent() {
    let of = |lines: &str, result: &str| {
        let files = [
            (".caprockignore", lines),
            ("d/ledger", ""),
            ("out/empty/", ""),
        ];
        let project = directory(&files);
        let selection = Selection::workspace(project.path(), &[result.to_owned()]);
        selection.map_or_else(|error| error.to_string(), |it| names(&packed(&it)))
    };
    assert!(of("", "d").contains("the line /d to .caprockignore to leave it out, or !/d to"));
    assert!(of("!/d", "d/ledger").contains("'d/ledger' is a result"));
    assert_eq!(of("/d", "d"), ".caprockignore out out/empty");
    assert_eq!(of("!/d", "d"), ".caprockignore d d/ledger out out/empty");
    assert_eq!(of("", "out"), ".caprockignore d d/ledger");
}

#[test]
fn link_to_a_temporary_file_is_reported_and_one_to_the_system_stays() {
    let sandbox = directory(&[
        ("cache", "->/tmp/cache"),
        ("out/direct", "->/root/.cache/blob"),
        ("out/index", "->/mnt/sandbox/.caprock-inputs/a"),
        ("out/indirect", "->../cache/blob"),
        ("out/python", "->/usr/bin/python3"),
        ("out/shared", "->/tmp/volume/data"),
    ]);
    let surroundings = Surroundings {
        aliases: Vec::new(),
        temporary: vec!["/tmp".into(), ".cache".into()],
        volumes: vec!["/tmp/volume".into()],
    };
    let selection = Selection::results(sandbox.path(), surroundings, &["out".to_owned()]).unwrap();
    assert_eq!(names(&packed(&selection)), "out out/python out/shared");
    let mut lost = Vec::from_iter(selection.lost_links().iter().map(|it| it.1.as_path()));
    lost.sort();
    assert_eq!(
        lost,
        ["/root/.cache/blob", "/tmp/cache/blob"].map(Path::new)
    );
}

#[test]
fn refusal_for_size_reads_nothing_and_names_a_directory_of_smaller_files() {
    let project = directory(&[("runs/tiles/", ""), ("runs/note", "")]);
    let tiles = (0..100).map(|number| (format!("runs/tiles/{number}"), 10 << 30));
    for (name, size) in tiles.chain([("model".to_owned(), 20 << 30)]) {
        let file = fs::File::create(project.path().join(name)).unwrap();
        file.set_len(size).unwrap();
    }
    let selection = Selection::workspace(project.path(), &[]).unwrap();
    let error = pack(&selection, &mut [0; 0][..]).unwrap_err().to_string();
    assert!(
        error.ends_with("those in runs/tiles/ (1000 GB), model (20 GB)"),
        "{error}"
    );
}
