//! The `destination` of a job's download.

use std::process::Command;

use super::*;

fn to(uri: &Path, destination: &str) -> Item {
    Item::from(&Uri {
        value: format!("destination:{}", uri.display()),
        output_file: Some(destination.to_owned()),
        ..Uri::default()
    })
}

fn run(directory: &Path, script: &str) {
    let status = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

#[test]
fn archive_is_extracted_into_a_directory_and_kept_as_a_file() {
    let (sandbox, source) = sandbox_and_source();
    run(source.path(), "echo x > a; tar czf app.tgz a");
    let [file, archive] = ["a", "app.tgz"].map(|name| source.path().join(name));
    let items = [
        to(&archive, "./vendor/app/"),
        to(&archive, "kept.tgz"),
        to(&file, "in/"),
        to(&file, "etc/b"),
    ];
    fetch_into(sandbox.path(), &items).unwrap();
    for path in ["vendor/app/a", "kept.tgz", "in/a", "etc/b"] {
        assert!(sandbox.path().join(path).is_file(), "{path}");
    }
    assert!(!sandbox.path().join("a").exists());
}

#[test]
fn query_is_not_part_of_the_name_in_a_directory() {
    let (sandbox, _) = sandbox_and_source();
    let uri = "https://example.com/app.tgz?signature=a/b";
    let (file, _) = destination::resolve(sandbox.path(), "in/", uri).unwrap();
    assert_eq!(file, sandbox.path().join("in/app.tgz"));
}

#[test]
fn nothing_is_written_through_a_link() {
    let (sandbox, source) = sandbox_and_source();
    run(source.path(), "echo x > a; gzip -k a; mkdir outside");
    let (file, outside) = (source.path().join("a"), source.path().join("outside"));
    symlink(&outside, sandbox.path().join("door")).unwrap();
    symlink(outside.join("a"), sandbox.path().join("a")).unwrap();
    for destination in ["door/", "door/b", "door/b/", "a", "./", "../b", "/b"] {
        assert!(
            fetch_into(sandbox.path(), &[to(&file, destination)]).is_err(),
            "{destination}"
        );
    }
    fetch_into(sandbox.path(), &[to(&source.path().join("a.gz"), "./")]).unwrap();
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}
