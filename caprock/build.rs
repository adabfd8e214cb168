//! Records the Git commit for `caprock version`, and sets the linker options.

use std::process::Command;

/// Returns the output of a Git command, or `None` outside a repository or without Git.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    record_commit();
    // Every launcher and watchdog is a process of this binary. A position-independent executable
    // would make each of them relocate 2 MB of tables into private memory at startup.
    let target = std::env::var("TARGET").unwrap_or_default();
    if target.ends_with("-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn record_commit() {
    println!("cargo::rerun-if-env-changed=CAPROCK_GIT_SHA");
    // The reflog changes with every commit and checkout.
    if let Some(reflog) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={reflog}");
    }
    let given = std::env::var("CAPROCK_GIT_SHA").ok();
    let commit = given.or_else(|| git(&["rev-parse", "--short=7", "HEAD"]));
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=CAPROCK_COMMIT={commit}");
}
