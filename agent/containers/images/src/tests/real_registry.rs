//! Tests with Docker's registry, a password and a private CA. Umoci and skopeo build and push the
//! images, and overlayfs mounts the layers.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::json;

use super::*;

const PASSWORD: &str = "s3cret";

/// Runs a script in a directory. `script/test` installs the tools that it uses.
fn sh(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-euc", script])
        .current_dir(directory)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

struct DockerRegistry {
    dir: TempDir,
    process: Child,
    address: String,
}

impl DockerRegistry {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let name = vec!["127.0.0.1".to_owned()];
        let made = rcgen::generate_simple_self_signed(name).unwrap();
        fs::write(dir.path().join("ca.pem"), made.cert.pem()).unwrap();
        fs::write(dir.path().join("key.pem"), made.signing_key.serialize_pem()).unwrap();
        sh(
            dir.path(),
            &format!("htpasswd -Bbn alice {PASSWORD} > htpasswd"),
        );
        let path = |name: &str| dir.path().join(name);
        let config = json!({
            "version": 0.1,
            "log": {"formatter": "json"},
            "storage": {"filesystem": {"rootdirectory": path("data")}},
            "http": {
                "addr": "127.0.0.1:0",
                "tls": {"certificate": path("ca.pem"), "key": path("key.pem")},
            },
            "auth": {"htpasswd": {"realm": "test", "path": path("htpasswd")}},
        });
        // The registry reads YAML, of which JSON is a subset.
        fs::write(path("config.yml"), config.to_string()).unwrap();
        let mut process = Command::new("docker-registry")
            .arg("serve")
            .arg(path("config.yml"))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let address = log.by_ref().find_map(|line| {
            let line = line.unwrap();
            let (_, rest) = line.split_once("listening on ")?;
            Some(rest.split([',', '"']).next()?.to_owned())
        });
        // The registry blocks unless its log is read.
        std::thread::spawn(move || log.for_each(drop));
        Self {
            dir,
            process,
            address: address.expect("the registry listens"),
        }
    }

    fn settings(&self, settings: &mut Settings) {
        let login = json!({"username": "alice", "password": PASSWORD});
        let config = json!({"auths": {format!("https://{}/v2/", self.address): login}});
        settings.docker_config = Some(config.to_string());
        settings.ca_files = vec![self.dir.path().join("ca.pem")];
    }
}

impl Drop for DockerRegistry {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Builds three layers: one with a program, one that deletes and replaces files, and one that hides
/// a directory.
const BUILD: &str = "
    rootless=; [ $(id -u) = 0 ] || rootless=--rootless
    umoci init --layout oci
    umoci new --image oci:app
    umoci unpack $rootless --image oci:app b > /dev/null
    cd b/rootfs
    mkdir -p bin etc kept gone/inner hidden/old
    cp /bin/busybox bin/
    ln -s busybox bin/sh
    ln bin/busybox bin/second
    echo 1 > gone/inner/file; echo 1 > etc/deleted; echo 1 > etc/changed; echo 1 > hidden/old/file
    [ $rootless ] || chown 123:456 kept; chmod 2750 kept
    setcap cap_dac_override,cap_fowner+ep bin/busybox 2> /dev/null || true
    cd ../..
    umoci repack --image oci:app b > /dev/null
    rm -r b
    umoci unpack $rootless --image oci:app b > /dev/null
    cd b/rootfs
    rm -r gone etc/deleted hidden
    echo 2 > etc/changed; mkdir hidden; echo 2 > hidden/new
    cd ../..
    umoci repack --image oci:app b > /dev/null
    rm -r b
    umoci config --image oci:app --config.entrypoint /bin/sh --config.env PATH=/bin
    umoci unpack $rootless --image oci:app expected > /dev/null";

#[tokio::test(flavor = "multi_thread")]
async fn image_from_a_real_registry_mounts_as_an_overlay() {
    let registry = DockerRegistry::start();
    let dir = registry.dir.path();
    sh(dir, BUILD);
    let name = format!("{}/test/app", registry.address);
    let push = format!(
        "push() {{ skopeo --insecure-policy copy -q --dest-tls-verify=false \
         --dest-creds alice:{PASSWORD} \"$@\"; }}
         push oci:oci:app docker://{name}:gzip
         push --format v2s2 oci:oci:app docker://{name}:docker
         skopeo --insecure-policy copy -q --dest-decompress oci:oci:app dir:plain
         skopeo --insecure-policy copy -q --dest-compress --dest-compress-format zstd \
           dir:plain oci:packed:app
         push --preserve-digests oci:packed:app docker://{name}:zstd"
    );
    sh(dir, &push);
    let given = Given::with(|settings| registry.settings(settings));
    let pulled = given.pull(&format!("{name}:gzip")).await.unwrap();
    assert_eq!(pulled.layers.len(), 2);
    let entrypoint = pulled.config.entrypoint().as_deref();
    assert_eq!(entrypoint, Some(&["/bin/sh".to_owned()][..]));
    // Every compression format must yield the same layers.
    for tag in ["docker", "zstd"] {
        let same = given.pull(&format!("{name}:{tag}")).await.unwrap();
        assert_eq!(same.layers, pulled.layers, "{tag}");
    }

    let untrusted = Given::with(|settings| {
        registry.settings(settings);
        settings.ca_files.clear();
    });
    // As in Docker, a registry on loopback is insecure by default.
    untrusted.pull(&format!("{name}:gzip")).await.unwrap();

    if caprock_process::prerequisites::skip_without_root() {
        // Only root can mount what root has unpacked.
        return;
    }
    let list = "find . -printf '%P %y %m %U:%G %l\\n' | sort; getcap -r . | sort; \
                find . -type f | sort | xargs md5sum";
    let [lower, upper] = &pulled.layers[..] else {
        panic!("two layers");
    };
    let mounted = format!(
        "mkdir root; unshare -m sh -euc \"
           mount -t overlay none -o lowerdir={}:{} root
           cd root
           $LIST\"",
        upper.display(),
        lower.display()
    );
    let found = sh(dir, &format!("export LIST=\"{list}\"\n{mounted}"));
    let expected = sh(&dir.join("expected/rootfs"), list);
    assert!(found.contains("bin/busybox"), "{found}");
    assert_eq!(found, expected);
}
