//! Records the Git commit for `caprock version`.

use std::process::Command;

/// Returns the output of a Git command, or `None` outside a repository or without Git.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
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
