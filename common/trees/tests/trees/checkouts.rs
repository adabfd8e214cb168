//! Workspaces in real repositories. The Python tests compare generated ones with Git.

use std::fs;
use std::path::Path;
use std::process::Command;

use caprock_trees::Selection;

use super::{directory, names, workspace};

/// Runs a script that may use Git, and returns its output.
fn run(directory: &Path, script: &str) -> String {
    let git = "g() { git -c user.name=a -c user.email=a@example.com -c protocol.file.allow=always \
               \"$@\"; }";
    let mut shell = Command::new("sh");
    let shell = shell.args(["-ec", &format!("{git}; {script}")]);
    let output = shell.current_dir(directory).output().expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn tracked_files_and_submodules_are_sent_and_the_users_ignored_files_are_not() {
    let outer = directory(&[
        ("ignore", ".env"),
        ("library/lib/util", ""),
        ("p/.caprockignore", "notes"),
        ("p/.env", ""),
        ("p/.gitignore", "lib/"),
        ("p/deleted", ""),
        ("p/lib/built", ""),
        ("p/lib/fixture", ""),
        ("p/notes", ""),
    ]);
    run(
        outer.path(),
        "cd library; g init; g add .; g commit -m a; cd ../p; g init
         g config core.excludesFile $PWD/../ignore; mkdir -p .git/info; echo key > .git/info/exclude
         g submodule add ../library vendor; g add -f .*ignore deleted lib/fixture notes
         g commit -m a; rm deleted; g worktree add ../linked; touch key ../linked/key
         g sparse-checkout set --no-cone '/*' '!/.gitmodules'",
    );
    let of = |path: &str| names(&workspace(&outer.path().join(path)));
    assert_eq!(
        of("p"),
        ".caprockignore .gitignore lib lib/fixture vendor vendor/lib vendor/lib/util"
    );
    assert!(of("linked").ends_with(" deleted lib lib/fixture vendor"));
    assert_eq!(of("p/lib"), "built fixture");
}

#[test]
fn commit_is_read_without_running_programs_of_the_repository() {
    let project = directory(&[
        ("a", "1"),
        (".gitattributes", "* filter=own"),
        ("sub/b", "1"),
    ]);
    let checkout = || {
        let selection = Selection::workspace(project.path(), &[]).unwrap();
        (
            selection.checkout().commit.clone(),
            selection.checkout().is_dirty,
        )
    };
    assert_eq!(checkout(), (None, false));
    let commit = run(
        project.path(),
        "top=$PWD; for it in sub .; do cd $top/$it; g init -q; g add .; g commit -qm a; done
         for it in sub .; do for key in core.fsmonitor filter.own.clean filter.own.process; do
           g -C $it config $key \"touch $top/.git/ran; false\"
         done; done
         g config filter.own.required true; touch -t 202001010000 a sub/b; g rev-parse HEAD",
    );
    assert_eq!(checkout(), (Some(commit.clone()), false));
    fs::write(project.path().join("sub/b"), "2").unwrap();
    assert_eq!(checkout(), (Some(commit), true));
    assert!(!project.path().join(".git/ran").exists());

    fs::write(project.path().join(".git/index"), "damaged").unwrap();
    let error = Selection::workspace(project.path(), &[]).unwrap_err();
    assert!(error.to_string().contains("Git cannot list"), "{error}");
}
