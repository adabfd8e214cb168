//! Runs the same image and options under Caprock and under podman, and compares what the process
//! sees. Podman is configured with Docker's defaults where the two differ.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use caprock_images::testing::{Files, Packing, TestImage};
use caprock_runtime::docker::options::{Handling, OPTIONS};
use serde_json::json;

use super::support::{RUNTIMES, docker, output, world_of};

const PROBE: &str = r#"#!/bin/sh
echo "arguments $# $*"; echo "directory $(pwd)"; echo "umask $(umask)"
echo "user $(id -u) $(id -g) $(id -G | tr ' ' '\n' | sort -nu | xargs)"
echo "is-pid-1 $([ $$ = 1 ] && echo yes)"; echo "terminal $([ -t 1 ] && echo yes)"
env | grep -vE '^(MESOS_|LIBPROCESS_|container=|HOSTNAME=|TERM=)' | sed 's/^/env /'
grep -E '^(Cap(Prm|Eff|Bnd|Amb)|NoNewPrivs|Seccomp|SigBlk):' /proc/self/status
# Signals 32 and 33 are internal to the C library.
echo "ignored $((0x$(awk '/^SigIgn/ { print $2 }' /proc/self/status) & ~(3 << 31)))"
# Podman gives / the mode 555, and Docker 755.
echo "root-mode $((0$(stat -c %a /) | 0200))"
grep _allowed_list /proc/self/status
stat -Lc 'mode %n %a %u' /tmp /dev/shm /etc/hosts /etc/resolv.conf /data /data/seed 2>/dev/null
for path in / /tmp /run /data /dev/shm /proc/sys/kernel /sys; do
    echo "writable $path $(file=$(mktemp -p $path 2>/dev/null) && rm $file && echo yes)"
done
awk '$2 ~ /^\/(data|run|dev|dev\/(shm|pts|mqueue)|proc|sys)$/ { print "mount", $2 }' /proc/mounts
echo "shm $(df -k /dev/shm | awk 'END { print $2 }')"; echo "fuse $(ls /dev/fuse 2>/dev/null)"
echo "oom $(cat /proc/self/oom_score_adj)"; echo "stdout $(stat -Lc %F /dev/stdout)"
[ $(ulimit -Hn) -lt 4096 ] && echo "nofile $(ulimit -n) $(ulimit -Hn)"
cd /proc/sys; grep . kernel/msgmax kernel/domainname net/ipv4/ip_unprivileged_port_start
cd /sys/fs/cgroup; grep -s . cpu.max cpu/cpu.cfs_quota_us pids.max pids/pids.max
true"#;

const DOCKER_DEFAULTS: &str = r#"[containers]
default_ulimits = []
default_sysctls = []
pids_limit = 0
shm_size = "67108864"
init_path = "/usr/bin/tini-static"
http_proxy = false
cgroupns = "private"
default_capabilities = ["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL",
  "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
"#;

/// Options that cannot be compared in this way, and why.
const SKIPPED: [(&str, &str); 9] = [
    ("cgroupns", "the probe would read the limits of the host"),
    ("cpu-period", "podman refuses it together with 'cpus'"),
    ("device", "its example needs /dev/fuse"),
    ("domainname", "podman has no such option"),
    ("entrypoint", "its example replaces the probe"),
    ("gpus", "it needs NVIDIA's toolkit"),
    ("log-driver", "podman has other drivers"),
    ("memory-swap", "podman needs 'memory' for it"),
    ("runtime", "it is a global option of podman"),
];

/// Options that hide the effect of others, or conflict with them.
const ALONE: [&str; 6] = ["cpus", "ipc", "pid", "privileged", "tty", "user"];

struct Podman(tempfile::TempDir);

impl Podman {
    fn command(&self) -> Command {
        let mut command = Command::new("timeout");
        let directory = |name| format!("--{name}={}", self.0.path().join(name).display());
        command
            .env("CONTAINERS_CONF", self.0.path().join("containers.conf"))
            .args(["--signal=KILL", "120", "podman", "--storage-driver=vfs"])
            .args(["root", "runroot", "tmpdir"].map(directory))
            .current_dir(self.0.path());
        command
    }

    fn run(&self, image: &str, options: &[(&str, &str)]) -> String {
        let mut command = self.command();
        command.args([
            "run",
            "--rm",
            "--quiet",
            "--network=host",
            "--read-only-tmpfs=false",
        ]);
        // With any --ulimit, podman would raise this one above its own hard limit.
        if options.iter().any(|(name, _)| *name == "ulimit") {
            command.arg("--ulimit=nproc=4096:4096");
        }
        for (name, value) in options {
            command.arg(format!("--{name}={value}"));
        }
        let output = command.arg(format!("oci:{image}:latest")).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{options:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn image() -> TestImage {
    let passwd = b"root:x:0:0::/root:/bin/sh\ndaemon:x:2:3::/srv:/bin/sh\n";
    let files = Files::default()
        .program("probe", PROBE.as_bytes())
        .file("etc/passwd", passwd)
        .file(
            "etc/group",
            b"root:x:0:\ndaemon:x:3:\nstaff:x:50:daemon\naudio:x:29:\n",
        )
        .folder("srv", 0o755)
        .folder("run", 0o755)
        .folder("data", 0o777)
        .file("data/seed", b"seed");
    let mut image = TestImage::busybox().layer(files, Packing::Gzip);
    image.config["Cmd"] = json!(["/probe", "one two"]);
    image
}

/// Runs each case under podman, and under Caprock with each runtime.
async fn compare(cases: &[(TestImage, Vec<(&str, &str)>)]) {
    let mut worlds = Vec::new();
    for runtime in RUNTIMES {
        let Some(world) = world_of(&image(), &[runtime]).await else {
            return;
        };
        worlds.push((runtime, world));
    }
    let podman = Podman(tempfile::tempdir().unwrap());
    fs::write(podman.0.path().join("containers.conf"), DOCKER_DEFAULTS).unwrap();
    let lines = |text: &str| -> BTreeSet<String> { text.lines().map(str::to_string).collect() };
    let mut differences = Vec::new();
    for (number, (image, options)) in cases.iter().enumerate() {
        let name = format!("case{number}");
        image.write_layout(&podman.0.path().join(&name), "latest");
        let expected = lines(&podman.run(&name, options));
        assert!(expected.len() > 20, "{expected:?}");
        for (runtime, (world, images)) in &mut worlds {
            image.write_layout(&images.path().join(&name), "latest");
            let found = lines(&output(world, docker(&name, &name, options, "")).await);
            if found != expected {
                let ours: Vec<_> = found.difference(&expected).collect();
                let theirs: Vec<_> = expected.difference(&found).collect();
                let case = format!("{runtime} {} {options:?}", image.config);
                differences.push(format!("{case}\n  caprock: {ours:?}\n  podman: {theirs:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn image_configuration_has_the_same_effect_as_under_podman() {
    let configurations = [
        json!({"User": "daemon", "Env": ["PATH=/bin", "EMPTY=", "PAIR=a=b"], "WorkingDir": "/srv"}),
        json!({"User": "daemon:audio", "Entrypoint": ["/probe", "first"], "Cmd": ["", "last"]}),
        json!({"User": "2", "Entrypoint": ["/probe"], "Cmd": null, "Volumes": {"/data": {}}}),
        json!({"Env": null, "StopSignal": "SIGQUIT", "ExposedPorts": {"80/tcp": {}},
            "Labels": {"a": "b"}}),
    ];
    let cases = configurations.map(|fields| {
        let mut image = image();
        for (name, value) in fields.as_object().unwrap() {
            image.config[name] = value.clone();
        }
        (image, Vec::new())
    });
    compare(&cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_options_have_the_same_effect_as_under_podman() {
    let is_skipped = |name: &str| SKIPPED.iter().any(|(skipped, _)| *skipped == name);
    let options = OPTIONS.iter().filter_map(|option| match option.handling {
        Handling::Done(example, _) if !is_skipped(option.name) => Some((option.name, example)),
        _ => None,
    });
    let (alone, together): (Vec<_>, Vec<_>) = options.partition(|(name, _)| ALONE.contains(name));
    let groups = alone
        .into_iter()
        .map(|option| vec![option])
        .chain([together]);
    compare(&groups.map(|options| (image(), options)).collect::<Vec<_>>()).await;
}
