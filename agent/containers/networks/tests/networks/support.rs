//! A test fixture for an agent's networks, and helpers to inspect them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use caprock_networks::{Bridge, Networks, Request, Settings};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::ContainerInfo;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

use super::own_host::run;

/// An agent's networks in a directory of their own.
pub struct Fixture {
    pub dir: TempDir,
    pub settings: Settings,
    pub networks: Networks,
}

impl Fixture {
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    pub fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // This test binary also serves as the child process that creates namespaces.
        let program = std::env::current_exe().unwrap();
        let arguments = ["--exact", "namespaces_are_files", "--nocapture"];
        let mut command: Vec<OsString> = vec![program.into()];
        command.extend(arguments.map(OsString::from));
        let mut settings = Settings::new(dir.path().join("state"), command);
        settings.bridge = Bridge {
            leases_dir: dir.path().join("leases"),
            ..Bridge::default()
        };
        settings.config_dirs = vec![dir.path().join("config")];
        settings.plugin_dirs.insert(0, dir.path().join("plugins"));
        for directory in ["config", "plugins"] {
            fs::create_dir(dir.path().join(directory)).unwrap();
        }
        change(&mut settings);
        Self {
            networks: Networks::open(settings.clone()).unwrap(),
            dir,
            settings,
        }
    }

    /// Simulates an agent restart.
    pub fn restart(&mut self) {
        self.networks = Networks::open(self.settings.clone()).unwrap();
    }

    pub fn configure(&self, file: &str, text: &str) {
        fs::write(self.dir.path().join("config").join(file), text).unwrap();
    }

    /// Installs a shell script as a plugin.
    pub fn install(&self, name: &str, script: &str) {
        let path = self.dir.path().join("plugins").join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Returns the entries of the state directory.
    pub fn states(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.settings.state_dir).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name());
        names.map(|name| name.into_string().unwrap()).collect()
    }

    /// Waits for background cleanup.
    pub async fn until_nothing_is_left(&self) {
        until(|| self.states(), Vec::is_empty).await;
    }

    /// Returns the namespaces that are mounted below the directory of this test.
    pub fn mounts(&self) -> Vec<String> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let directory = self.dir.path().to_str().unwrap();
        let own = mounts.lines().filter(|line| line.contains(directory));
        own.map(str::to_string).collect()
    }

    /// Describes everything that containers could leave on the host.
    pub fn traces(&self) -> String {
        let leases = self.leases();
        let links = run("ip", &["-o", "link"]);
        let links: Vec<&str> = links
            .lines()
            .filter_map(|line| line.split(": ").nth(1))
            .collect();
        let rules = run("iptables-save", &[]);
        let rules: Vec<&str> = rules
            .lines()
            .filter(|line| line.starts_with("-A"))
            .collect();
        format!(
            "mounts {:#?}\nstates {:#?}\nleases {leases:#?}\nlinks {links:#?}\nrules {rules:#?}",
            self.mounts(),
            self.states(),
        )
    }

    /// Returns the leased addresses of the bridge.
    pub fn leases(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.settings.bridge.leases_dir.join("bridge")) else {
            return Vec::new();
        };
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names
            .filter(|name| name.contains('.') && !name.starts_with("last"))
            .collect()
    }
}

/// Builds the request of a `DOCKER` container. `rest` holds more fields of `ContainerInfo`.
pub fn docker(network: &str, parameters: &[(&str, &str)], rest: &str) -> Request {
    let parameters: Vec<String> = parameters
        .iter()
        .map(|(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#))
        .collect();
    let parameters = parameters.join(",");
    request(&format!(
        r#"{{"type":"DOCKER","docker":{{"image":"a","network":"{network}",
            "parameters":[{parameters}]}}{rest}}}"#
    ))
}

pub fn request(json: &str) -> Request {
    Request::of(&ContainerInfo::from_json(json.as_bytes()).unwrap()).unwrap()
}

/// Builds the request of a container in the networks with these names.
pub fn named(names: &[&str]) -> Request {
    let infos: Vec<String> = names
        .iter()
        .map(|name| format!(r#"{{"name":"{name}"}}"#))
        .collect();
    let infos = infos.join(",");
    request(&format!(r#"{{"type":"MESOS","network_infos":[{infos}]}}"#))
}

/// Runs a closure in a container's network namespace.
pub fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let file = File::open(namespace).unwrap();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

/// Listens in a container. The kernel completes connections without `accept`.
pub fn listen(namespace: &Path, port: u16) -> TcpListener {
    inside(namespace, || TcpListener::bind(("0.0.0.0", port)).unwrap())
}

pub fn connects(address: &str, port: u16) -> bool {
    let address = SocketAddr::new(address.parse().unwrap(), port);
    TcpStream::connect_timeout(&address, Duration::from_secs(5)).is_ok()
}

/// Polls a condition for at most a minute.
pub async fn until<T: std::fmt::Debug>(look: impl Fn() -> T, is_right: impl Fn(&T) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_right(&look()) {
        assert!(Instant::now() < deadline, "left: {:?}", look());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
