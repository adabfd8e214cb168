//! The masters and the gateways, as child processes with their data in one directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use caprock_client::{Admin, Masters, Operator};
use caprock_local_cluster::{Net, Process, Signal, Spec, free_ports};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::value::Scalar;
use caprock_tls::{Mode, Role, Tls};

use crate::certificates::Certificates;
use crate::threads::Threads;
use crate::{Fault, Options};

const ELECTION_TIMEOUT: &str = "caprock/log/election_timeout_ms";
const POLL: Duration = Duration::from_millis(50);

/// The processes that the benchmark starts and injects faults into.
#[derive(Debug)]
pub struct Cluster {
    pub masters: Vec<Process>,
    pub gateways: Vec<Process>,
    /// Where the masters and the gateways listen.
    pub addresses: Vec<String>,
    pub gateway_addresses: Vec<String>,
    /// The proxy network between the masters, if a fault isolates one.
    net: Option<Net>,
    /// The threads that run the proxies.
    proxies: Option<Threads>,
    /// Set if the cluster requires TLS.
    certificates: Option<Certificates>,
    admin: Admin,
    timeout: Duration,
}

impl Cluster {
    /// Starts the masters, then the gateways, and waits for a leader.
    pub async fn start(options: &Options, dir: &Path, proxies: bool) -> Result<Self> {
        let ports = free_ports(2 * options.masters + options.gateways)?;
        let (master_ports, others) = ports.split_at(options.masters);
        let (fronts, gateway_ports) = others.split_at(options.masters);
        let addresses: Vec<String> = master_ports.iter().map(|p| address(*p)).collect();
        let targets: Masters = addresses.join(",").parse()?;
        let requires_tls = options.tls == Mode::Require;
        let mut cluster = Self {
            masters: Vec::new(),
            gateways: Vec::new(),
            addresses: addresses.clone(),
            gateway_addresses: gateway_ports.iter().map(|p| address(*p)).collect(),
            net: proxies.then(Net::default),
            proxies: None,
            certificates: requires_tls.then(|| Certificates::new(dir, addresses.clone())),
            admin: Admin::new(targets),
            timeout: options.timeout,
        };
        if let Some(net) = cluster.net.clone() {
            let proxies = &cluster.proxies.insert(Threads::start()?).handle;
            for (place, (front, real)) in fronts.iter().zip(master_ports).enumerate() {
                let (net, front, real) = (net.clone(), loopback(*front), loopback(*real));
                let serve = async move { net.serve(&name(place), front, real).await };
                proxies.spawn(serve).await??;
            }
        }
        let known = if proxies { fronts } else { master_ports };
        cluster.start_masters(options, dir, master_ports, known)?;
        let mut join_flag = None;
        if let Some(certificates) = &cluster.certificates {
            certificates.log_in().await?;
            join_flag = Some(
                certificates
                    .join_flag(Role::Gateway, options.gateways)
                    .await?,
            );
        }
        cluster.leader().await?;
        for (port, number) in gateway_ports.iter().zip(1..) {
            let name = format!("gateway-{number}");
            let mut arguments = vec![
                "gateway".to_owned(),
                format!("--data-dir={}", dir.join(&name).display()),
                format!("--masters={}", addresses.join(",")),
                format!("--listen={}", address(*port)),
                format!("--tls={}", options.tls),
            ];
            arguments.extend(join_flag.clone());
            let gateway = start(options, dir, &name, arguments)?;
            // Register the gateway, because identifying an unknown process requires scanning every
            // master's file descriptors.
            if let (Some(net), Some(pid)) = (&cluster.net, gateway.pid()) {
                net.know(pid, &name);
            }
            wait_until_listening(&address(*port), options.timeout).await?;
            cluster.gateways.push(gateway);
        }
        Ok(cluster)
    }

    /// Starts the masters. They listen on `ports` and reach each other at `known`.
    fn start_masters(
        &mut self,
        options: &Options,
        dir: &Path,
        ports: &[u16],
        known: &[u16],
    ) -> Result<()> {
        let member = |(id, port): (u64, &u16)| format!("{id}={}", address(*port));
        let quorum: Vec<String> = (1..).zip(known).map(member).collect();
        let token_flag = self.certificates.as_ref().map(Certificates::master_flag);
        let token_flag = token_flag.transpose()?;
        for (place, (port, front)) in ports.iter().zip(known).enumerate() {
            let name = name(place);
            let mut arguments = vec![
                "master".to_owned(),
                format!("--id={}", place + 1),
                format!("--listen={}", address(*port)),
                format!("--advertise={}", address(*front)),
                format!("--data-dir={}", dir.join(&name).display()),
                format!("--quorum={}", quorum.join(",")),
                format!("--tls={}", options.tls),
            ];
            arguments.extend(token_flag.clone());
            arguments.extend(options.master_flags.iter().cloned());
            self.masters.push(start(options, dir, &name, arguments)?);
            self.update_network(place);
        }
        Ok(())
    }

    fn update_network(&self, place: usize) {
        if let (Some(net), Some(pid)) = (&self.net, self.masters[place].pid()) {
            net.know(pid, &name(place));
        }
    }

    /// Waits for a serving leader and returns its index.
    pub async fn leader(&mut self) -> Result<usize> {
        let began = Instant::now();
        loop {
            self.check_runs()?;
            for (place, (_, status)) in self.admin.status_of_each().await.into_iter().enumerate() {
                if let Ok(status) = status
                    && status.serving
                {
                    return Ok(place);
                }
            }
            anyhow::ensure!(
                began.elapsed() < self.timeout,
                "timed out waiting for a leader"
            );
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until all members follow one leader and have caught up with it.
    pub async fn wait_until_whole(&mut self) -> Result<()> {
        let began = Instant::now();
        let mut target = None;
        loop {
            self.check_runs()?;
            let all = self.admin.status_of_each().await;
            let known: Vec<_> = all
                .into_iter()
                .filter_map(|(_, status)| status.ok())
                .collect();
            if let Some(leader) = known.iter().find(|status| status.serving) {
                let index = *target.get_or_insert(leader.applied_index);
                let follows = known.iter().filter(|status| {
                    let one = status.leader.as_ref().map(|l| l.member_id);
                    one == leader.leader.as_ref().map(|l| l.member_id)
                        && status.term == leader.term
                        && status.applied_index >= index
                });
                if follows.count() == self.masters.len() {
                    return Ok(());
                }
            }
            anyhow::ensure!(
                began.elapsed() < self.timeout,
                "timed out waiting for all members to join the quorum"
            );
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns a certificate for each agent if the cluster requires TLS, or else one configuration
    /// for all of them.
    pub async fn agent_identities(&self, options: &Options) -> Result<Vec<Tls>> {
        let Some(certificates) = &self.certificates else {
            return Ok(vec![Tls::new(options.tls)?]);
        };
        let token = certificates.token(Role::Agent, options.agents).await?;
        let mut identities = Vec::new();
        for _ in 0..options.agents {
            identities.push(certificates.join(&token, Role::Agent).await?);
        }
        Ok(identities)
    }

    /// Returns the highest term of any master.
    pub async fn term(&self) -> Result<u64> {
        let mut term = 0;
        for (address, status) in self.admin.status_of_each().await {
            let status = status.with_context(|| format!("{address} reports no status"))?;
            term = term.max(status.term);
        }
        Ok(term)
    }

    /// Returns the leader's current election timeout.
    pub async fn election_timeout(&mut self) -> Result<Duration> {
        self.check_runs()?;
        let operator = Operator::new(self.addresses.join(",").parse()?, self.timeout);
        let call = Call {
            r#type: Some(call::Type::GetMetrics as i32),
            get_metrics: Some(call::GetMetrics::default()),
            ..Call::default()
        };
        let response = operator.call(call).await?;
        let metrics = response.get_metrics.unwrap_or_default().metrics;
        let metric = metrics.iter().find(|it| it.name == ELECTION_TIMEOUT);
        let ms = metric.and_then(|metric| metric.value);
        let ms = ms.with_context(|| format!("the metric {ELECTION_TIMEOUT} is missing"))?;
        Ok(Duration::try_from_secs_f64(ms / 1e3)?)
    }

    /// Delays each direction between masters, if the cluster has proxies.
    pub fn delay(&self, delay: Duration, jitter: Duration) {
        let Some(net) = &self.net else { return };
        for from in 0..self.masters.len() {
            for to in 0..self.masters.len() {
                net.change(&name(from), &name(to), |rules| {
                    (rules.there.delay, rules.there.jitter) = (delay, jitter);
                    (rules.back.delay, rules.back.jitter) = (delay, jitter);
                });
            }
        }
    }

    /// Lets the proxies identify connections only for a fault that needs it. Searching the masters'
    /// file descriptors for each new connection would slow down every failover.
    pub fn prepare_for(&self, fault: Fault) {
        if let Some(net) = &self.net {
            net.postpone_identification(fault != Fault::Isolate);
        }
    }

    /// Injects a fault into a master.
    pub fn harm(&mut self, place: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.masters[place].kill(),
            Fault::Pause => self.masters[place].signal(Signal::STOP),
            Fault::Stop => self.masters[place].signal(Signal::TERM),
            Fault::Isolate => {
                let net = self
                    .net
                    .as_ref()
                    .context("cannot isolate the leader: the cluster has no proxy network")?;
                // Agents and gateways can still reach it, which is the harder case: a leader
                // without followers keeps talking to them.
                for other in (0..self.masters.len()).filter(|other| *other != place) {
                    for (from, to) in [(place, other), (other, place)] {
                        net.change(&name(from), &name(to), |rules| {
                            rules.there.held = true;
                            rules.back.held = true;
                        });
                    }
                }
                Ok(())
            }
        }
    }

    /// Restores a master after a fault.
    pub async fn heal(&mut self, place: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill | Fault::Stop => {
                let began = Instant::now();
                while self.masters[place].pid().is_some() {
                    self.masters[place].take_end()?;
                    anyhow::ensure!(
                        began.elapsed() < self.timeout,
                        "timed out waiting for a master to stop"
                    );
                    tokio::time::sleep(POLL).await;
                }
                self.masters[place].start_again()?;
                self.update_network(place);
                Ok(())
            }
            Fault::Pause => self.masters[place].signal(Signal::CONT),
            Fault::Isolate => {
                let net = self
                    .net
                    .as_ref()
                    .context("cannot heal the partition: the cluster has no proxy network")?;
                net.heal();
                Ok(())
            }
        }
    }

    /// Sets the quota of a role.
    pub async fn set_quota(&self, role: &str, guarantee: f64, limit: f64) -> Result<()> {
        let masters: Masters = self.addresses.join(",").parse()?;
        let cpus = |value: f64| {
            let some = (value > 0.0).then(|| ("cpus".to_owned(), Scalar { value }));
            some.into_iter().collect()
        };
        let config = QuotaConfig {
            role: role.to_owned(),
            guarantees: cpus(guarantee),
            limits: cpus(limit),
        };
        let call = Call {
            r#type: Some(call::Type::UpdateQuota as i32),
            update_quota: Some(call::UpdateQuota {
                force: None,
                quota_configs: vec![config],
            }),
            ..Call::default()
        };
        let operator = Operator::new(masters, self.timeout);
        operator.call(call).await.context("cannot set the quota")?;
        Ok(())
    }

    /// Returns the log of each master and gateway.
    pub fn logs(&self) -> Vec<String> {
        let children = self.masters.iter().chain(&self.gateways);
        children.map(Process::log).collect()
    }

    fn check_runs(&mut self) -> Result<()> {
        let mut children = self.masters.iter_mut().chain(&mut self.gateways);
        children.try_for_each(Process::check_runs)
    }
}

fn start(options: &Options, dir: &Path, name: &str, arguments: Vec<String>) -> Result<Process> {
    let spec = Spec {
        program: options.program.clone(),
        arguments,
        environment: Vec::new(),
        log: dir.join(format!("{name}.log")),
        own_group: false,
    };
    Process::start(name, spec)
}

/// Returns the name of the master with this index.
fn name(place: usize) -> String {
    format!("master-{}", place + 1)
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

async fn wait_until_listening(address: &str, timeout: Duration) -> Result<()> {
    let began = Instant::now();
    while let Err(error) = tokio::net::TcpStream::connect(address).await {
        if began.elapsed() > timeout {
            return Err(error).with_context(|| format!("{address} is not listening"));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
