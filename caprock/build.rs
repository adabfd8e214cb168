//! Records the Git commit and the optimization level for `caprock version`, and links the binary so
//! that it starts quickly. Every check, fetcher and watchdog is a process of this binary.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    record_commit();
    // Debug assertions are no indication, because a profile sets them separately.
    let level = env::var("OPT_LEVEL").map_err(io::Error::other)?;
    println!("cargo::rustc-env=CAPROCK_OPT_LEVEL={level}");
    let target = env::var("TARGET").unwrap_or_default();
    if target.ends_with("-linux-gnu") && env::var("HOST").is_ok_and(|host| host == target) {
        prefer_static_cpp_library()?;
    }
    Ok(())
}

/// Returns the output of a command, or `None` if it is not installed or fails.
fn output_of(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn record_commit() {
    println!("cargo::rerun-if-env-changed=CAPROCK_GIT_SHA");
    // The reflog changes with every commit and checkout.
    if let Some(reflog) = output_of("git", &["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={reflog}");
    }
    let given = env::var("CAPROCK_GIT_SHA").ok();
    let commit = given.or_else(|| output_of("git", &["rev-parse", "--short=7", "HEAD"]));
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=CAPROCK_COMMIT={commit}");
}

/// Links libstdc++ statically if its archive is installed, because loading the shared library takes
/// a quarter of the startup time. RocksDB asks for `-lstdc++`, and the linker takes the first
/// directory that has any form of it.
fn prefer_static_cpp_library() -> io::Result<()> {
    const ARCHIVE: &str = "libstdc++.a";
    let found = output_of("cc", &[&format!("-print-file-name={ARCHIVE}")]);
    // Without the archive, the compiler prints only its name.
    let Some(found) = found.filter(|path| Path::new(path).is_absolute()) else {
        return Ok(());
    };
    let directory = env::var("OUT_DIR").map_err(io::Error::other)?;
    fs::copy(found, Path::new(&directory).join(ARCHIVE))?;
    println!("cargo::rustc-link-arg-bins=-L{directory}");
    Ok(())
}
