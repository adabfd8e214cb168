//! Translation of frameworks' descriptions into containers.

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::r_limit_info::r_limit::Type;
use oci_spec::runtime::PosixRlimitType;

use super::*;
use crate::docker::options::{Handling, OPTIONS, table};

const SANDBOX: &str = "/work/run/1";

fn resolved() -> Resolved {
    Resolved {
        sandbox: SANDBOX.into(),
        environment: vec![("MESOS_SANDBOX".into(), SANDBOX.into())],
        hostname: Some("c1".into()),
        network_namespace: Some("/run/netns/c1".into()),
        memory_bytes: Some(64 << 20),
        ..Resolved::default()
    }
}

fn image() -> Config {
    let json = r#"{"User":"web","Env":["PATH=/app/bin","LEVEL=1"],"Entrypoint":["/serve"],
                   "WorkingDir":"/app","StopSignal":"SIGHUP"}"#;
    serde_json::from_str(json).unwrap()
}

fn described(info: &str, command: &str, resolved: Resolved) -> Result<Container, DescribeError> {
    let info = ContainerInfo::from_json(info.as_bytes()).unwrap();
    let command = CommandInfo::from_json(command.as_bytes()).unwrap();
    let image = image();
    let has_image = info.docker.is_some() || info.mesos.is_some();
    let request = Request {
        info: &info,
        command: &command,
        image: has_image.then_some(&image),
    };
    describe(request, resolved, &Defaults::default())
}

const RUN: &str = r#"{"shell":false}"#;
const MESOS: &str = r#"{"type":"MESOS","mesos":{}}"#;

/// Returns a container without variables, for the tests of other modules.
pub(crate) fn plain_container() -> Container {
    let mut container = docker(&[]).unwrap();
    container.environment.clear();
    container
}

fn docker(parameters: &[(&str, &str)]) -> Result<Container, DescribeError> {
    docker_with(parameters, resolved())
}

fn docker_with(
    parameters: &[(&str, &str)],
    resolved: Resolved,
) -> Result<Container, DescribeError> {
    let parameters: Vec<String> = parameters
        .iter()
        .map(|(key, value)| format!(r#"{{"key":{key:?},"value":{value:?}}}"#))
        .collect();
    let parameters = parameters.join(",");
    let info =
        format!(r#"{{"type":"DOCKER","docker":{{"image":"web","parameters":[{parameters}]}}}}"#);
    described(&info, RUN, resolved)
}

fn variable<'c>(container: &'c Container, name: &str) -> Option<&'c str> {
    let mut variables = container.environment.iter();
    let found = variables.find(|(known, _)| known == name);
    found.map(|(_, value)| value.as_str())
}

#[test]
fn mesos_container_takes_its_defaults_from_the_image() {
    let mut resolved = resolved();
    resolved.environment.push(("LEVEL".into(), "2".into()));
    let container = described(MESOS, RUN, resolved).unwrap();
    assert_eq!(container.args, ["/serve"]);
    assert_eq!(container.working_dir, Path::new("/app"));
    assert_eq!(variable(&container, "PATH"), Some("/app/bin"));
    assert_eq!(variable(&container, "LEVEL"), Some("2"));
    assert_eq!(
        variable(&container, "MESOS_SANDBOX"),
        Some("/mnt/mesos/sandbox")
    );
    assert_eq!(container.user, User::Account(Account::default()));
    let sandbox = &container.mounts[0];
    assert_eq!(sandbox.source, Path::new(SANDBOX));
    assert_eq!(sandbox.target, Path::new("/mnt/mesos/sandbox"));
    assert_eq!(container.stop_signal, Some(1));
}

#[test]
fn sandbox_keeps_its_host_path_without_an_image() {
    let info =
        r#"{"type":"MESOS","hostname":"web","tty_info":{"window_size":{"rows":24,"columns":80}}}"#;
    let mut resolved = resolved();
    resolved.mounts.push(Mount {
        source: "/srv".into(),
        target: "data".into(),
        ..Mount::default()
    });
    let container = described(info, r#"{"value":"ls"}"#, resolved).unwrap();
    assert_eq!(container.args, ["/bin/sh", "-c", "ls"]);
    assert_eq!(container.working_dir, Path::new(SANDBOX));
    assert_eq!(variable(&container, "MESOS_SANDBOX"), Some(SANDBOX));
    assert_eq!(variable(&container, "PATH"), Some(DEFAULT_PATH));
    assert_eq!(variable(&container, "TERM"), Some("xterm"));
    assert_eq!(container.hostname.as_deref(), Some("web"));
    assert_eq!(container.terminal.unwrap().columns, 80);
    let targets: Vec<_> = container.mounts.iter().map(|mount| &mount.target).collect();
    assert_eq!(targets, [&Path::new(SANDBOX).join("data")]);
}

#[test]
fn docker_container_takes_user_and_directory_from_the_image() {
    let container = docker(&[]).unwrap();
    assert_eq!(container.user, User::Named("web".into()));
    assert_eq!(container.working_dir, Path::new("/app"));
    assert_eq!(variable(&container, "HOSTNAME"), Some("c1"));
    assert_eq!(container.seccomp, Seccomp::Default);
    assert!(
        !container.no_new_privileges,
        "images change their user with 'su' and the like"
    );
}

/// Every supported option changes the container when given its documented example.
#[test]
fn no_option_is_ignored() {
    let plain = docker(&[]).unwrap();
    let same = [
        "userns",
        "rm",
        "no-healthcheck",
        "memory-swap",
        "log-driver",
    ];
    for option in OPTIONS {
        match option.handling {
            Handling::Supported(value, _) => {
                for name in [option.name].iter().chain(option.aliases) {
                    let changed = docker(&[(name, value)]).unwrap();
                    let is_changed = changed != plain;
                    assert_eq!(is_changed, !same.contains(&option.name), "{name}={value}");
                }
            }
            Handling::Network(value, _) => {
                docker(&[(option.name, value)]).unwrap();
            }
            Handling::Volume(value, _) => {
                let error = docker(&[(option.name, value)]).map(|_| ());
                assert_eq!(
                    error.is_err(),
                    option.name != "volume-driver",
                    "{}",
                    option.name
                );
            }
            Handling::OnlyOff(why) => {
                docker(&[(option.name, "false")]).unwrap();
                assert!(
                    docker(&[(option.name, "true")])
                        .unwrap_err()
                        .to_string()
                        .contains(why)
                );
            }
            Handling::Refused(why) => {
                let error = docker(&[(option.name, "1")]).unwrap_err().to_string();
                assert!(
                    error.contains(why) && error.contains(option.name),
                    "{error}"
                );
            }
        }
    }
}

#[test]
fn documented_option_table_matches_the_code() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/mesos/containers.md");
    let page = std::fs::read_to_string(page).unwrap();
    let table = table();
    assert!(
        page.contains(&table),
        "docs/mesos/containers.md must contain:\n{table}"
    );
}

#[test]
fn option_names_are_accepted_in_common_spellings() {
    for key in [
        "cap-add",
        "--cap-add",
        "cap_add",
        "CAP_ADD",
        "capAdd",
        " cap-add ",
    ] {
        let container = docker(&[(key, "NET_ADMIN")]).unwrap();
        assert_eq!(container.required_capabilities.len(), 1, "{key}");
    }
    let container = docker(&[("--user=daemon", ""), ("e", "A=1"), ("env", "A=2")]).unwrap();
    assert_eq!(container.user, User::Named("daemon".into()));
    assert_eq!(variable(&container, "A"), Some("2"));
    let error = docker(&[("cap-ad", "x")]).unwrap_err().to_string();
    assert!(error.contains("'cap-ad'"), "{error}");
    assert!(docker(&[("", "")]).is_err());
}

#[test]
fn option_values_are_applied() {
    let container = docker(&[
        ("ulimit", "nofile=10:20"),
        ("ulimit", "nofile=30"),
        ("memory-swap", "96m"),
        ("pids-limit", "-1"),
        ("tmpfs", "/run:size=64m,exec"),
        ("security-opt", "seccomp:unconfined"),
        ("security-opt", "label=type:spc_t"),
        ("gpus", "\"device=0,2\""),
        ("device", "/dev/fuse:r"),
    ])
    .unwrap();
    let limit = container.rlimits[0];
    assert_eq!(limit.typ(), PosixRlimitType::RlimitNofile);
    assert_eq!(
        (limit.soft(), limit.hard(), container.rlimits.len()),
        (30, 30, 1)
    );
    assert_eq!(container.swap_bytes, Some(32 << 20));
    assert_eq!(container.resources.pids(), &None);
    let tmpfs = container
        .mounts
        .iter()
        .find(|mount| mount.file_system.is_some());
    let options = tmpfs.unwrap().options.join(",");
    assert_eq!(options, "nosuid,nodev,size=67108864,exec");
    assert_eq!(container.seccomp, Seccomp::Unconfined);
    assert_eq!(
        container.selinux_label.as_deref(),
        Some("system_u:system_r:spc_t:s0")
    );
    assert_eq!(variable(&container, "NVIDIA_VISIBLE_DEVICES"), Some("0,2"));
    let device = &container.devices[0];
    assert_eq!(
        (device.target.to_str(), device.access.as_str()),
        (Some("/dev/fuse"), "r")
    );
}

#[test]
fn gpus_option_selects_devices_and_driver_capabilities() {
    for (value, devices, capabilities) in [
        ("all", "all", "compute,utility"),
        ("2", "0,1", "compute,utility"),
        ("device=1,3", "1,3", "compute,utility"),
        (
            r#"all,"capabilities=video,compute""#,
            "all",
            "video,compute",
        ),
        (r#""capabilities=gpu,video",2"#, "0,1", "video"),
        (r#"'"device=0,2",driver=nvidia'"#, "0,2", "compute,utility"),
        ("capabilities=utility", "0", "utility"),
    ] {
        let container = docker(&[("gpus", value)]).unwrap();
        let found = ["NVIDIA_VISIBLE_DEVICES", "NVIDIA_DRIVER_CAPABILITIES"];
        let found = found.map(|name| variable(&container, name));
        assert_eq!(found, [Some(devices), Some(capabilities)], "{value}");
    }
}

#[test]
fn error_names_the_invalid_value() {
    for (key, value) in [
        ("ulimit", "nofile=3:2"),
        ("ulimit", "files=3"),
        ("memory-swap", "1m"),
        ("cap-drop", "FLY"),
        ("device", "fuse"),
        ("device-cgroup-rule", "x 1:2 rwm"),
        ("env", "HOME"),
        ("ipc", "container:x"),
        ("oom-score-adj", "2000"),
        ("security-opt", "seccomp=profile.json"),
        ("security-opt", "speed=high"),
        ("shm-size", "much"),
        ("stop-signal", "SIGNO"),
        ("sysctl", "kernel.hostname"),
        ("log-driver", "syslog"),
        ("log-opt", "max-size=big"),
        ("log-opt", "max-file=0"),
        ("log-opt", "max-file=1001"),
        ("cpus", "0"),
        ("tmpfs", "run"),
        ("workdir", "app"),
        ("gpus", "x=1"),
        ("init", "perhaps"),
        ("rm", "false"),
    ] {
        let error = docker(&[(key, value)]).unwrap_err().to_string();
        assert!(error.contains(&format!("'{key}'")), "{key}: {error}");
    }
}

#[test]
fn sysctls_that_would_change_the_host_are_rejected() {
    let of_host = || Resolved {
        network_namespace: None,
        ..resolved()
    };
    let net = ("sysctl", "net.core.somaxconn=1024");
    assert!(docker(&[net]).is_ok());
    let error = docker_with(&[net], of_host()).unwrap_err().to_string();
    assert!(error.contains("net.core.somaxconn"), "{error}");
    assert!(docker(&[("ipc", "host"), ("sysctl", "kernel.shmmax=1")]).is_err());
    assert!(docker(&[("sysctl", "vm.swappiness=1")]).is_err());
}

#[test]
fn privileges_can_be_forbidden() {
    let privileged = docker(&[("privileged", "true")]).unwrap();
    assert!(privileged.unmasked);
    assert_eq!(privileged.seccomp, Seccomp::Unconfined);
    let info =
        ContainerInfo::from_json(br#"{"type":"DOCKER","docker":{"image":"a","privileged":true}}"#);
    let defaults = Defaults {
        may_be_privileged: false,
        ..Defaults::default()
    };
    let request = Request {
        info: &info.unwrap(),
        command: &CommandInfo::from_json(RUN.as_bytes()).unwrap(),
        image: Some(&image()),
    };
    let error = describe(request, resolved(), &defaults)
        .unwrap_err()
        .to_string();
    assert!(error.contains("not allowed"), "{error}");
}

#[test]
fn linux_info_sets_namespaces_and_shared_memory() {
    let of = |linux: &str, resolved| {
        let info = format!(r#"{{"type":"MESOS","mesos":{{}},"linux_info":{{{linux}}}}}"#);
        described(&info, RUN, resolved)
    };
    let own = of(r#""shm_size":8,"ipc_mode":"PRIVATE""#, resolved()).unwrap();
    assert_eq!((own.shm_size_bytes, &own.shm), (8 << 20, &None));
    assert_eq!(own.namespaces.pid, Namespace::Private);
    let of_agent = r#""share_pid_namespace":true,"ipc_mode":"SHARE_PARENT""#;
    let shared = of(of_agent, resolved()).unwrap();
    assert_eq!(shared.namespaces.pid, Namespace::Host);
    assert_eq!(shared.shm.as_deref(), Some(Path::new("/dev/shm")));
    let pod = || Resolved {
        ipc_namespace: Some("/pod/ipc".into()),
        pid_namespace: Some("/pod/pid".into()),
        shm: Some("/pod/shm".into()),
        ..resolved()
    };
    let task = of("", pod()).unwrap();
    assert_eq!(task.namespaces.ipc, Namespace::At("/pod/ipc".into()));
    assert_eq!(task.shm.as_deref(), Some(Path::new("/pod/shm")));
    assert_eq!(task.namespaces.pid, Namespace::Private);
    let task = of(r#""share_pid_namespace":true"#, pod()).unwrap();
    assert_eq!(task.namespaces.pid, Namespace::At("/pod/pid".into()));
    for bad in [
        r#""shm_size":8,"ipc_mode":"SHARE_PARENT""#,
        r#""seccomp":{"profile_name":"p"}"#,
        r#""seccomp":{"profile_name":"p","unconfined":true}"#,
    ] {
        assert!(of(bad, resolved()).is_err(), "{bad}");
    }
}

#[test]
fn seccomp_profiles_come_from_the_configured_directory() {
    let of = |name: &str| {
        let json = format!(r#"{{"seccomp":{{"profile_name":{name:?}}}}}"#);
        let info = LinuxInfo::from_json(json.as_bytes()).unwrap();
        let defaults = Defaults {
            seccomp_dir: Some("/etc/profiles".into()),
            ..Defaults::default()
        };
        seccomp_of(Some(&info), &defaults)
    };
    assert_eq!(
        of("a.json"),
        Ok(Seccomp::Profile("/etc/profiles/a.json".into()))
    );
    for bad in ["../shadow", "/etc/shadow", ""] {
        assert!(of(bad).is_err(), "{bad}");
    }
}

#[test]
fn rlimits_are_validated_and_applied() {
    let of = |limit: &str| {
        let info =
            format!(r#"{{"type":"MESOS","mesos":{{}},"rlimit_info":{{"rlimits":[{limit}]}}}}"#);
        described(&info, RUN, resolved()).map(|container| container.rlimits[0])
    };
    for number in 1..=16 {
        let kind = Type::try_from(number).unwrap().as_str_name();
        assert!(of(&format!(r#"{{"type":{kind:?}}}"#)).is_ok(), "{kind}");
    }
    let limit = of(r#"{"type":"RLMT_CORE","soft":1,"hard":2}"#).unwrap();
    assert_eq!((limit.soft(), limit.hard()), (1, 2));
    for bad in [
        "{}",
        r#"{"type":"RLMT_CPU","soft":1}"#,
        r#"{"type":"RLMT_CPU","soft":3,"hard":2}"#,
    ] {
        assert!(of(bad).is_err(), "{bad}");
    }
}

#[test]
fn volumes_do_not_hide_each_other() {
    let with = |targets: &[&str]| {
        let mounts = targets.iter().map(|target| Mount {
            source: "/srv".into(),
            target: target.into(),
            ..Mount::default()
        });
        let resolved = Resolved {
            mounts: mounts.collect(),
            ..resolved()
        };
        described(MESOS, RUN, resolved)
    };
    let container = with(&["/data/inner", "/data", "in/sandbox"]).unwrap();
    let targets = container
        .mounts
        .iter()
        .map(|mount| mount.target.to_str().unwrap());
    let expected = [
        "/data",
        "/data/inner",
        "/mnt/mesos/sandbox",
        "/mnt/mesos/sandbox/in/sandbox",
    ];
    assert_eq!(targets.collect::<Vec<_>>(), expected);
    for bad in [&["/data", "/data/"][..], &["/"], &["../x"], &["/a/../b"]] {
        assert!(with(bad).is_err(), "{bad:?}");
    }
}

proptest::proptest! {
    /// Every value is either accepted or rejected with a reason.
    #[test]
    fn any_value_is_accepted_or_rejected_with_a_reason(
        index in 0..OPTIONS.len(),
        value in "[a-z0-9:=/,.%\\- ]{0,24}",
    ) {
        let name = OPTIONS[index].name;
        if let Err(error) = docker(&[(name, &value)]) {
            proptest::prop_assert!(error.to_string().len() > name.len(), "{name}={value}: {error}");
        }
    }
}
