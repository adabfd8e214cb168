//! Runs the same image and options under Caprock and under podman, and compares what the process
//! sees. Podman is configured with Docker's defaults where the two differ.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use caprock_images::testing::{Files, Packing, TestImage};
use caprock_runtime::docker::options::{Handling, OPTIONS};
use serde_json::json;

use super::super::networks::own_host::on_own_host;
use super::support::{RUNTIMES, docker, output, with_resources, world_of};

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
stat -Lc 'mode %n %a %u' /tmp /dev/shm /etc/hosts /etc/resolv.conf /data /data/seed \
    /var/seeded /var/seeded/seed 2>/dev/null
for path in / /tmp /run /data /dev/shm /proc/sys/kernel /sys /srv /opt /var/seeded; do
    echo "writable $path $(file=$(mktemp -p $path 2>/dev/null) && rm $file && echo yes)"
done
awk '$2 ~ /^\/(data|run|dev|dev\/(shm|pts|mqueue)|proc|sys)$/ { print "mount", $2 }' /proc/mounts
echo "shm $(df -k /dev/shm | awk 'END { print $2 }')"; stat -c "fuse %t:%T" /dev/fuse 2>/dev/null
echo "oom $(cat /proc/self/oom_score_adj)"; echo "stdout $(stat -Lc %F /dev/stdout)"
[ $(ulimit -Hn) -lt 4096 ] && echo "nofile $(ulimit -n) $(ulimit -Hn)"
cd /proc/sys; grep . kernel/msgmax kernel/domainname net/ipv4/ip_unprivileged_port_start
echo "host-files $(cat /srv/file /opt/file 2>/dev/null)"
if grep -E ':memory:|^0::' /proc/self/cgroup | head -1 | grep -q ':/$'; then
    cd /sys/fs/cgroup; echo "own cgroup namespace"
    grep -s . cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us pids.max pids/pids.max
fi
if [ "$(hostname)" = web ]; then
    ip -o address show eth0 | awk '/global/ { print "address", $4 }'; ip route
    cat /sys/class/net/eth0/address; grep -E '^(nameserver|search|options)' /etc/resolv.conf
    awk '$2 ~ /^(db|web)$/ { print "host", $1, $2 }' /etc/hosts; echo "name $(cat /etc/hostname)"
    httpd -p 80 -h /data
    echo "published $(printf 'GET /seed HTTP/1.0\r\n\r\n' | nc -w 30 10.0.0.1 31000 | tail -1)"
fi
true"#;

const DOCKER_DEFAULTS: &str = r#"[containers]
default_ulimits = []
default_sysctls = []
pids_limit = 0
shm_size = "67108864"
init_path = "/usr/bin/tini-static"
http_proxy = false
default_capabilities = ["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL",
  "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "cni"
"#;

/// Options that cannot be compared in this way, and why. Other tests cover them.
const SKIPPED: [(&str, &str); 2] = [
    ("gpus", "it needs NVIDIA's toolkit"),
    ("network-alias", "podman needs a DNS plugin for it"),
];

/// Options that hide the effect of others, or conflict with them.
const ALONE: [&str; 8] = [
    "cgroupns",
    "domainname",
    "cpus",
    "ipc",
    "pid",
    "privileged",
    "tty",
    "user",
];

/// Returns the options of one kind, with their documented examples where those can run anywhere.
fn examples(
    select: impl Fn(Handling) -> Option<&'static str>,
) -> Vec<(&'static str, &'static str)> {
    let is_skipped = |name: &str| SKIPPED.iter().any(|(skipped, _)| *skipped == name);
    let options = OPTIONS.iter().filter(|option| !is_skipped(option.name));
    let example = |name, documented| match name {
        "device" => "/dev/zero:/dev/fuse:rw",
        "entrypoint" => "/probe",
        _ => documented,
    };
    options
        .filter_map(|option| Some((option.name, example(option.name, select(option.handling)?))))
        .collect()
}

/// Returns the arguments with which podman does what Docker does for an option.
fn podman_arguments(name: &str, value: &str) -> Vec<String> {
    let extra = match name {
        // Podman lacks these. `Podman::run` adds the effect of `domainname` to the output.
        "domainname" | "volume-driver" => return Vec::new(),
        // In Caprock, the task's resources set the memory limit.
        "memory-swap" => Some("--memory=64m"),
        // With any --ulimit, podman would raise this one above its own hard limit.
        "ulimit" => Some("--ulimit=nproc=4096:4096"),
        "network" => Some("--sysctl=net.ipv4.ip_unprivileged_port_start=0"),
        _ => None,
    };
    [format!("--{name}={value}")]
        .into_iter()
        .chain(extra.map(String::from))
        .collect()
}

struct Podman(tempfile::TempDir);

impl Podman {
    fn command(&self) -> Command {
        let mut command = Command::new("timeout");
        let directory = |name| format!("--{name}={}", self.0.path().join(name).display());
        command
            .env("CONTAINERS_CONF", self.0.path().join("containers.conf"))
            .args(["--signal=KILL", "120", "podman", "--storage-driver=vfs"])
            .args(["root", "runroot", "tmpdir"].map(directory))
            .arg(directory("network-config-dir"))
            .current_dir(self.0.path());
        command
    }

    fn run(&self, image: &str, options: &[(&str, &str)]) -> String {
        let mut command = self.command();
        command.args(["run", "--rm", "--quiet", "--read-only-tmpfs=false"]);
        // With cgroup v1, podman would share the host's namespace. A later option overrides this.
        command.arg("--cgroupns=private");
        if options.iter().all(|(name, _)| *name != "network") {
            command.arg("--network=host");
        }
        for (name, value) in options {
            command.args(podman_arguments(name, value));
        }
        let output = command.arg(format!("oci:{image}:latest")).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{options:?}: {stderr}");
        let stdout = String::from_utf8(output.stdout).unwrap();
        let Some((_, domain)) = options.iter().find(|(name, _)| *name == "domainname") else {
            return stdout;
        };
        let others = stdout
            .lines()
            .filter(|line| !line.starts_with("kernel/domainname:"));
        format!(
            "{}\nkernel/domainname:{domain}",
            others.collect::<Vec<_>>().join("\n")
        )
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
        .dir("srv", 0o755)
        .dir("run", 0o755)
        .dir("data", 0o777)
        .file("data/seed", b"seed")
        .dir("var/seeded", 0o750)
        .file("var/seeded/seed", b"seed");
    let mut image = TestImage::busybox().layer(files, Packing::Gzip);
    image.config["Cmd"] = json!(["/probe", "one two"]);
    image
}

/// Defines the network `weave` for both podman and Caprock, and returns its directory.
fn configure_network(podman: &Podman) -> PathBuf {
    let directory = podman.0.path().join("network-config-dir");
    let ipam = json!({"type": "host-local", "dataDir": podman.0.path().join("leases"),
        "ranges": [[{"subnet": "10.0.0.0/24"}], [{"subnet": "fd00::/64"}]],
        "routes": [{"dst": "0.0.0.0/0"}]});
    let network = json!({"cniVersion": "0.4.0", "name": "weave", "plugins": [
        {"type": "bridge", "bridge": "weave0", "isGateway": true, "hairpinMode": true,
            "capabilities": {"ips": true}, "ipam": ipam},
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ]});
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("weave.conflist"), network.to_string()).unwrap();
    directory
}

/// Runs each case under podman, and under Caprock with each runtime. The last case must print the
/// lines in `required`, so that the two cannot agree by both ignoring an option.
async fn compare(cases: &[(TestImage, Vec<(&str, &str)>)], required: &[&str]) {
    let podman = Podman(tempfile::tempdir().unwrap());
    fs::write(podman.0.path().join("containers.conf"), DOCKER_DEFAULTS).unwrap();
    let networks = configure_network(&podman);
    let networks = format!("--network-cni-config-dir={}", networks.display());
    let mut worlds = Vec::new();
    for runtime in RUNTIMES {
        let Some(world) = world_of(&image(), &[runtime, &networks]).await else {
            return;
        };
        worlds.push((runtime, world));
    }
    let lines = |text: &str| -> BTreeSet<String> { text.lines().map(str::to_string).collect() };
    let mut differences = Vec::new();
    for (number, (image, options)) in cases.iter().enumerate() {
        let name = format!("case{number}");
        image.write_layout(&podman.0.path().join(&name), "latest");
        let expected = lines(&podman.run(&name, options));
        assert!(expected.len() > 20, "{expected:?}");
        for line in required.iter().filter(|_| number + 1 == cases.len()) {
            assert!(expected.contains(*line), "{line}: {expected:?}");
        }
        for (runtime, (world, images)) in &mut worlds {
            image.write_layout(&images.path().join(&name), "latest");
            let task = docker(&name, &name, options, "");
            let task = with_resources(task, "cpus:0.5;mem:64;ports:[31000-31000]");
            let found = lines(&output(world, task).await);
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
    compare(&cases, &["arguments 1 one two"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_options_have_the_same_effect_as_under_podman() {
    let options = examples(|handling| match handling {
        Handling::Supported(example, _) => Some(example),
        _ => None,
    });
    let (alone, together): (Vec<_>, Vec<_>) = options
        .into_iter()
        .partition(|(name, _)| ALONE.contains(name));
    let groups = alone
        .into_iter()
        .map(|option| vec![option])
        .chain([together]);
    let cases: Vec<_> = groups.map(|options| (image(), options)).collect();
    compare(
        &cases,
        &["own cgroup namespace", "fuse 1:5", "arguments 0 "],
    )
    .await;
}

#[test]
fn network_and_volume_options_have_the_same_effect_as_under_podman() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name =
        "images::differential::network_and_volume_options_have_the_same_effect_as_under_podman";
    on_own_host(name, async {
        let host = tempfile::tempdir().unwrap();
        fs::write(host.path().join("file"), "x").unwrap();
        let source = host.path().display();
        let volume = format!("{source}:/srv:ro");
        let mount = format!("type=bind,source={source},target=/opt");
        let mut options: Vec<(&str, &str)> = examples(|handling| match handling {
            Handling::Network(example, _) => Some(example),
            _ => None,
        });
        options.extend([
            ("volume", volume.as_str()),
            ("mount", &mount),
            ("volume-driver", "local"),
            ("volume", "named:/var/seeded"),
        ]);
        let required = [
            "address fd00::9/64",
            "published seed",
            "host-files xx",
            "writable /srv ",
        ];
        compare(&[(image(), options)], &required).await;
    });
}
