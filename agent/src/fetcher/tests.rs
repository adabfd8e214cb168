//! Tests of the fetcher with local files, archives and servers.

mod archives;
mod destinations;
mod downloads;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::*;

fn item(uri: impl Into<String>) -> Item {
    Item {
        uri: uri.into(),
        executable: false,
        extract: true,
        output_file: None,
        cache: false,
        has_destination: false,
        is_of_job: false,
    }
}

fn fetch_into(sandbox: &Path, items: &[Item]) -> Result<(), FetchError> {
    fetch(&spec_of(sandbox, items))
}

fn spec_of(sandbox: &Path, items: &[Item]) -> FetchSpec {
    FetchSpec {
        directory: sandbox.to_path_buf(),
        items: items.to_vec(),
        frameworks_home: None,
        hadoop_home: None,
        account: None,
        cache: None,
        stall_timeout: DurationMs::from_secs(60),
        hidden: Vec::new(),
    }
}

fn sandbox_and_source() -> (TempDir, TempDir) {
    (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap())
}

#[test]
fn a_local_file_is_copied_and_made_executable() {
    let (sandbox, source) = sandbox_and_source();
    let script = source.path().join("run.sh");
    fs::write(&script, "#!/bin/sh\n").unwrap();
    let mut wanted = item(format!("file://{}", script.display()));
    wanted.executable = true;
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    let copied = sandbox.path().join("run.sh");
    assert_eq!(fs::read_to_string(&copied).unwrap(), "#!/bin/sh\n");
    assert_eq!(
        fs::metadata(&copied).unwrap().permissions().mode() & 0o777,
        0o755
    );
}

#[test]
fn a_checksum_is_verified() {
    const OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let (sandbox, source) = sandbox_and_source();
    let file = source.path().join("a");
    fs::write(&file, "abc").unwrap();
    let with = |checksum: &str| {
        let wanted = item(format!("sha256:{checksum}:file://{}", file.display()));
        fetch_into(sandbox.path(), &[wanted])
    };
    with(&OF_ABC.to_uppercase()).unwrap();
    assert_eq!(fs::read(sandbox.path().join("a")).unwrap(), b"abc");
    let error = with(&"0".repeat(64)).unwrap_err().to_string();
    assert!(error.contains(OF_ABC), "{error}");
}

#[test]
fn output_files_cannot_escape_the_sandbox() {
    let (sandbox, source) = sandbox_and_source();
    let file = source.path().join("a");
    fs::write(&file, "x").unwrap();
    let mut wanted = item(file.display().to_string());
    wanted.output_file = Some("deep/er/b".into());
    fetch_into(sandbox.path(), std::slice::from_ref(&wanted)).unwrap();
    assert_eq!(fs::read(sandbox.path().join("deep/er/b")).unwrap(), b"x");
    for bad in ["/tmp/b", "../b", "a/../../b", "."] {
        wanted.output_file = Some(bad.into());
        let text = fetch_into(sandbox.path(), std::slice::from_ref(&wanted))
            .unwrap_err()
            .to_string();
        assert!(text.starts_with("Failed to fetch '"), "{text}");
    }
}

#[test]
fn error_names_the_missing_file() {
    let (sandbox, _) = sandbox_and_source();
    let text = fetch_into(sandbox.path(), &[item("/no/such/file")])
        .unwrap_err()
        .to_string();
    assert_eq!(
        text,
        "Failed to fetch '/no/such/file': Local URI '/no/such/file' does not exist"
    );
}

#[test]
fn link_at_the_target_is_followed_with_the_users_rights() {
    // The fetcher runs as the task's user, so a link gives it no additional permissions.
    let (sandbox, source) = sandbox_and_source();
    let file = source.path().join("a");
    fs::write(&file, "x").unwrap();
    symlink(source.path().join("b"), sandbox.path().join("a")).unwrap();
    fetch_into(sandbox.path(), &[item(file.display().to_string())]).unwrap();
    assert_eq!(fs::read(source.path().join("b")).unwrap(), b"x");
}

#[test]
fn download_of_a_job_replaces_a_link_of_its_workspace() {
    let (sandbox, source) = sandbox_and_source();
    let file = source.path().join("a");
    fs::write(&file, "x").unwrap();
    symlink(source.path().join("b"), sandbox.path().join("a")).unwrap();
    let mut wanted = item(file.display().to_string());
    wanted.is_of_job = true;
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("a")).unwrap(), b"x");
    assert!(!source.path().join("b").exists());
}

#[test]
fn whitespace_around_a_uri_is_trimmed() {
    let (sandbox, source) = sandbox_and_source();
    fs::write(source.path().join("a"), "x").unwrap();
    let uri = Uri {
        value: format!(" \t{}/a \n", source.path().display()),
        ..Uri::default()
    };
    fetch_into(sandbox.path(), &[Item::from(&uri)]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("a")).unwrap(), b"x");
}

#[test]
fn named_pipe_does_not_block_the_fetcher() {
    let (sandbox, source) = sandbox_and_source();
    let pipe = source.path().join("pipe");
    let mode = rustix::fs::Mode::RUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    let text = fetch_into(sandbox.path(), &[item(pipe.display().to_string())])
        .unwrap_err()
        .to_string();
    assert!(text.ends_with("is not a regular file"), "{text}");
}
