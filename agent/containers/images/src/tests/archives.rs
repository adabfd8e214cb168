//! Images from directories and tar files, written by other programs.

use std::fs;
use std::process::Command;

use super::*;

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {said}");
}

/// A source directory for images, and an OCI layout next to it.
struct Directory {
    around: TempDir,
}

impl Directory {
    fn new() -> Self {
        let around = tempfile::tempdir().unwrap();
        fs::create_dir(around.path().join("images")).unwrap();
        Self { around }
    }

    fn path(&self, name: &str) -> String {
        let path = self.around.path().join("images").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Writes an image with skopeo to `FORMAT:PATH`, optionally followed by a name.
    fn copy(&self, image: &TestImage, form: &str, path: &str, name: &str) {
        let layout = self.around.path().join("layout");
        image.write_layout(&layout, "it");
        let from = format!("oci:{}:it", layout.display());
        // A colon would end the path here.
        let fresh = self.around.path().join("fresh");
        let to = format!("{form}:{}{name}", fresh.display());
        run("skopeo", &["--insecure-policy", "copy", "-q", &from, &to]);
        fs::rename(fresh, self.path(path)).unwrap();
        fs::remove_dir_all(layout).unwrap();
    }

    fn given(&self) -> Given {
        let root = self.path("");
        Given::with(|settings| settings.registry = root.parse().unwrap())
    }
}

#[tokio::test]
async fn archives_of_all_kinds_are_found_by_name() {
    let dir = Directory::new();
    // Files have Mesos' names or arbitrary ones. Docker archives cannot have zstd layers.
    let second = Files::default().file("file1", b"b");
    let two = image(&["a"]).layer(second, Packing::Gzip);
    dir.copy(&two, "docker-archive", "busybox:latest.tar", "");
    dir.copy(
        &image(&["c"]),
        "docker-archive",
        "x/any.tar",
        ":team/app:1.0",
    );
    dir.copy(
        &image(&["d"]),
        "oci-archive",
        "oci.tar",
        ":docker.io/library/redis:7",
    );
    dir.copy(
        &image(&["e"]),
        "oci-archive",
        "packed.tar",
        ":h.com:5000/packed:1",
    );
    run("gzip", &[&dir.path("packed.tar")]);
    image(&["f"]).write_layout(Path::new(&dir.path("deep/layout")), "2");
    let given = dir.given();
    for (name, expected) in [
        ("busybox", &["a", "b"][..]),
        ("docker.io/library/busybox:latest", &["a", "b"]),
        ("team/app:1.0", &["c"]),
        ("redis:7", &["d"]),
        ("h.com:5000/packed:1", &["e"]),
        ("deep/layout:2", &["f"]),
    ] {
        let pulled = given.pull(name).await.unwrap();
        assert_eq!(contents(&pulled), expected, "{name}");
        let again = given.pull(name).await.unwrap();
        assert_eq!(again.layers, pulled.layers);
    }
    let redis = given.pull("redis:7").await.unwrap().digest;
    let by_digest = given.pull(&format!("redis@{redis}")).await.unwrap();
    assert_eq!(contents(&by_digest), ["d"]);

    let error = given.pull("team/app:2.0").await.unwrap_err().to_string();
    assert!(error.contains("has no such image; it has"), "{error}");
    assert!(error.contains("team/app:1.0"), "{error}");
}

#[tokio::test]
async fn single_archive_can_be_the_source() {
    let dir = Directory::new();
    dir.copy(&image(&["a"]), "docker-archive", "one.tar", ":team/app:1");
    let path = dir.path("one.tar");
    let given = Given::with(|settings| settings.registry = path.parse().unwrap());
    assert_eq!(contents(&given.pull("team/app:1").await.unwrap()), ["a"]);
    let error = given.pull("team/app").await.unwrap_err().to_string();
    assert!(
        error.contains("one.tar' has no such image; it has docker.io/team/app:1"),
        "{error}"
    );
}

#[tokio::test]
async fn shared_layers_of_a_docker_archive_are_resolved_through_links() {
    let dir = Directory::new();
    dir.copy(&image(&["a"]), "docker-archive", "one.tar", ":x:1");
    let unpacked = dir.path("../unpacked");
    fs::create_dir(&unpacked).unwrap();
    let archive = dir.path("one.tar");
    run("tar", &["-xf", &archive, "-C", &unpacked]);
    let list = fs::read_to_string(format!("{unpacked}/manifest.json")).unwrap();
    let mut list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let layer = list[0]["Layers"][0].as_str().unwrap().to_owned();
    list[0]["Layers"][0] = "again/layer.tar".into();
    // The file itself may be read-only.
    fs::remove_file(format!("{unpacked}/manifest.json")).unwrap();
    fs::write(format!("{unpacked}/manifest.json"), list.to_string()).unwrap();
    fs::create_dir(format!("{unpacked}/again")).unwrap();
    let link = format!("{unpacked}/again/layer.tar");
    std::os::unix::fs::symlink(format!("../{layer}"), link).unwrap();
    run("tar", &["-cf", &archive, "-C", &unpacked, "."]);
    assert_eq!(contents(&dir.given().pull("x:1").await.unwrap()), ["a"]);
}

#[tokio::test]
async fn error_names_the_damaged_archives() {
    let dir = Directory::new();
    fs::write(dir.path("broken:1.tar"), "x".repeat(2000)).unwrap();
    fs::write(dir.path("notes.txt"), "nothing").unwrap();
    let given = dir.given();
    let error = given.pull("broken:1").await.unwrap_err().to_string();
    assert!(error.contains("broken:1.tar': "), "{error}");
    let error = given.pull("other").await.unwrap_err().to_string();
    assert!(
        error.contains("no images; 1 archives cannot be read, such as"),
        "{error}"
    );
}
