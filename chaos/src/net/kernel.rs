//! A network namespace for each process: partitions made by the kernel (root only).
//!
//! Processes reach each other over a bridge, without a proxy. nftables drops held traffic on
//! arrival, so that connections cannot be opened and TCP retransmits with backoff; cut traffic gets
//! a reset. Only the proxies support latency, jitter and bandwidth limits, because few kernels have
//! netem.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use super::Rules;

/// How traffic from `from` to `to` is blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Block {
    Dropped,
    Refused,
}

/// The blocking rules, by (to, from).
type Blocks = BTreeMap<(String, String), Block>;

/// The namespaces of a run; removed with [`Kernel::remove`].
#[derive(Debug, Clone)]
pub struct Kernel {
    bridge: String,
    number: u8,
    seats: Arc<Mutex<BTreeMap<String, u8>>>,
    wanted: Arc<Mutex<Blocks>>,
    wake: mpsc::Sender<()>,
}

impl Kernel {
    /// Creates the bridge.
    ///
    /// # Errors
    /// Fails without root, `ip` or `nft`.
    pub fn create() -> Result<Self> {
        let number = u8::try_from(std::process::id() % 250 + 1).unwrap_or(1);
        let bridge = format!("chaos{number}");
        run("nft", &["--version"]).context("nftables is not installed")?;
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        let own = format!("10.213.{number}.1/24");
        ip(&["addr", "add", &own, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        let (wake, inbox) = mpsc::channel();
        let kernel = Kernel {
            bridge,
            number,
            seats: Arc::default(),
            wanted: Arc::default(),
            wake,
        };
        let worker = kernel.clone();
        std::thread::Builder::new()
            .name("kernel".to_owned())
            .spawn(move || worker.follow(&inbox))?;
        Ok(kernel)
    }

    /// Creates a namespace for a process, and returns its address.
    pub fn add(&self, name: &str) -> Result<Ipv4Addr> {
        let seat = {
            let mut seats = self.seats.lock();
            let seat = u8::try_from(seats.len() + 10)?;
            seats.insert(name.to_owned(), seat);
            seat
        };
        let address = Ipv4Addr::new(10, 213, self.number, seat);
        let space = self.space(name);
        let outside = format!("{}v{seat}", self.bridge);
        ip(&["netns", "add", &space])?;
        ip(&[
            "link", "add", &outside, "type", "veth", "peer", "name", "eth0", "netns", &space,
        ])?;
        ip(&["link", "set", &outside, "master", &self.bridge, "up"])?;
        let with_mask = format!("{address}/24");
        ip(&["-n", &space, "addr", "add", &with_mask, "dev", "eth0"])?;
        ip(&["-n", &space, "link", "set", "eth0", "up"])?;
        ip(&["-n", &space, "link", "set", "lo", "up"])?;
        self.nft(name, &BTreeMap::new())?;
        Ok(address)
    }

    /// Returns the command prefix that runs a program in this process's namespace.
    pub fn prefix(&self, name: &str) -> Vec<String> {
        let words = ["ip", "netns", "exec", &self.space(name)];
        words.map(str::to_owned).to_vec()
    }

    /// Applies a change of the rules for connections between two processes.
    pub fn change(&self, from: &str, to: &str, rules: &Rules, reverse: &Rules) {
        let mut wanted = self.wanted.lock();
        for (a, b, there, back) in [(from, to, rules, reverse), (to, from, reverse, rules)] {
            let fate = if rules.cut || reverse.cut {
                Some(Block::Refused)
            } else if there.there.held || back.back.held {
                Some(Block::Dropped)
            } else {
                None
            };
            let key = (b.to_owned(), a.to_owned());
            match fate {
                Some(fate) => wanted.insert(key, fate),
                None => wanted.remove(&key),
            };
        }
        drop(wanted);
        // The worker thread lives as long as `self`, so the send cannot fail.
        self.wake.send(()).unwrap_or_default();
    }

    /// Applies the requested rules wherever they have changed.
    fn follow(&self, inbox: &mpsc::Receiver<()>) {
        let mut applied = Blocks::new();
        while inbox.recv().is_ok() {
            while inbox.try_recv().is_ok() {}
            let wanted = self.wanted.lock().clone();
            let keys = applied.keys().chain(wanted.keys());
            let changed = keys.filter(|key| applied.get(*key) != wanted.get(*key));
            let places: BTreeSet<String> = changed.map(|(to, _)| to.clone()).collect();
            for place in places {
                let of_place = wanted.iter().filter(|((to, _), _)| *to == place);
                let fates = of_place.map(|((_, from), fate)| (from.clone(), *fate));
                if let Err(error) = self.nft(&place, &fates.collect()) {
                    eprintln!("the network of {place} cannot be changed: {error:#}");
                }
            }
            applied = wanted;
        }
    }

    /// Replaces all rules of a namespace.
    fn nft(&self, name: &str, fates: &BTreeMap<String, Block>) -> Result<()> {
        let seats = self.seats.lock().clone();
        let mut script = "add table inet chaos\ndelete table inet chaos\nadd table inet chaos\n\
            add chain inet chaos in { type filter hook input priority 0; }\n"
            .to_owned();
        for (from, fate) in fates {
            let Some(seat) = seats.get(from) else {
                continue;
            };
            let verdict = match fate {
                Block::Dropped => "drop",
                Block::Refused => "meta l4proto tcp reject with tcp reset",
            };
            let number = self.number;
            let rule =
                format!("add rule inet chaos in ip saddr 10.213.{number}.{seat} {verdict}\n");
            script.push_str(&rule);
        }
        let space = self.space(name);
        run("ip", &["netns", "exec", &space, "nft", &script])
    }

    /// Removes all namespaces and the bridge.
    pub fn remove(&self) -> Result<()> {
        let names: Vec<String> = self.seats.lock().keys().cloned().collect();
        let mut result = Ok(());
        for name in names {
            result = result.and(ip(&["netns", "delete", &self.space(&name)]));
        }
        result.and(ip(&["link", "delete", &self.bridge]))
    }

    fn space(&self, name: &str) -> String {
        format!("{}-{name}", self.bridge)
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .with_context(|| program.to_owned())?;
    let error = String::from_utf8_lossy(&output.stderr);
    let what = arguments.join(" ");
    ensure!(output.status.success(), "{program} {what}: {error}");
    Ok(())
}
