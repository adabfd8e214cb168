//! The masters, the gateways and any real agents, as child processes with their data in one
//! directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use caprock_client::{Admin, Masters, Operator};
use caprock_local_cluster::{
    Certificates, Launcher, Net, Process, Signal, active_agents, free_addresses, retry,
    serving_leader, wait_for,
};
use caprock_process::atomic_file::{self, Survives};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::value::Scalar;
use caprock_tls::{Mode, Role, Tls};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::threads::Threads;
use crate::{Fault, Options};

const ELECTION_TIMEOUT: &str = "caprock/log/election_timeout_ms";
/// The principal of the benchmark's clients.
const OPERATOR: &str = "bench";
/// The resources of a real agent. They are fixed, so that results do not depend on detection.
const RESOURCES: &str = "cpus:8;mem:8192;disk:8192;ports:[31000-32000]";
/// Tasks run as the current user and without limits, so that a benchmark needs no root.
const AGENT_FLAGS: [&str; 3] = [
    "--hostname=localhost",
    "--isolation=posix/cpu,posix/mem",
    "--switch-user=false",
];
/// How long an agent may take to kill its tasks at the end.
const AGENT_SHUTDOWN: Duration = Duration::from_secs(10);

/// The processes that the benchmark starts and injects faults into.
#[derive(Debug)]
pub struct Cluster {
    pub masters: Vec<Process>,
    pub gateways: Vec<Process>,
    /// The real agents. Simulated ones are not part of the cluster.
    pub agents: Vec<Process>,
    /// Where the masters, the gateways and the agents listen.
    pub addresses: Vec<String>,
    pub gateway_addresses: Vec<String>,
    pub agent_addresses: Vec<String>,
    /// The proxy network between the masters, if a fault isolates one.
    net: Option<Net>,
    /// The threads that run the proxies.
    proxies: Option<Threads>,
    /// Set if the cluster requires TLS.
    certificates: Option<Certificates>,
    pub admin: Admin,
    timeout: Duration,
    tls: Mode,
    launcher: Launcher,
    /// This field is the last, so that the directory is removed after the processes have exited.
    _temporary: Option<TempDir>,
}

impl Cluster {
    /// Starts the masters, then the gateways, and waits for a leader.
    pub(crate) async fn start(options: &Options, proxies: bool) -> Result<Self> {
        let (dir, temporary) = directory(options)?;
        let (dir, count) = (dir.as_path(), options.masters);
        (options.progress)(&format!("starting {count} masters in {}", dir.display()));
        let launcher = Launcher::new(options.program.clone(), dir).open_to_own_user();
        let masters = free_addresses(options.masters)?;
        let gateways = free_addresses(options.gateways)?;
        let addresses: Vec<String> = masters.iter().map(ToString::to_string).collect();
        let list = addresses.join(",");
        let requires_tls = options.tls == Mode::Require;
        let certificates = requires_tls.then(|| Certificates::new(dir, &masters));
        let mut cluster = Self {
            masters: Vec::new(),
            gateways: Vec::new(),
            agents: Vec::new(),
            agent_addresses: Vec::new(),
            addresses,
            gateway_addresses: gateways.iter().map(ToString::to_string).collect(),
            net: proxies.then(Net::default),
            proxies: None,
            certificates: certificates.clone(),
            admin: Admin::new(list.parse()?),
            timeout: options.timeout,
            tls: options.tls,
            launcher: launcher.clone(),
            _temporary: temporary,
        };
        let mut fronts = masters.clone();
        if let Some(net) = &cluster.net {
            fronts = free_addresses(options.masters)?;
            let proxies = &cluster.proxies.insert(Threads::start()?).handle;
            for (place, (&front, &real)) in fronts.iter().zip(&masters).enumerate() {
                let net = net.clone();
                let serve = async move { net.serve(&name(place), front, real).await };
                proxies.spawn(serve).await??;
            }
        }
        certificates.iter().try_for_each(Certificates::form)?;
        let access = requires_tls.then(|| admit_clients(dir)).transpose()?;
        for (place, master) in launcher.masters(&masters, &fronts).into_iter().enumerate() {
            let master = master
                .args([format!("--advertise={}", fronts[place])])
                .args(cluster.tls_flags(Role::Master))
                .args(access.iter().flatten())
                .args(&options.master_flags);
            cluster.masters.push(master.start()?);
            cluster.update_network(place);
        }
        if let Some(certificates) = &certificates {
            log_in(certificates).await?;
            certificates.invite(Role::Gateway, options.gateways).await?;
        }
        cluster.leader().await?;
        for (address, number) in gateways.into_iter().zip(1..) {
            let name = format!("gateway-{number}");
            let gateway = launcher
                .gateway(&name, address, &list)
                .args([launcher.data_dir_flag(&name)])
                .args(cluster.tls_flags(Role::Gateway))
                .start()?;
            // Register the gateway, because identifying an unknown process requires scanning every
            // master's file descriptors.
            if let (Some(net), Some(pid)) = (&cluster.net, gateway.pid()) {
                net.know(pid, &name);
            }
            let connected =
                retry(options.timeout, async || TcpStream::connect(address).await).await;
            connected.with_context(|| format!("{address} is not listening"))?;
            cluster.gateways.push(gateway);
        }
        Ok(cluster)
    }

    /// Starts the masters and real agents, but no gateways, and waits until all have joined.
    pub async fn with_agents(options: &Options) -> Result<Self> {
        let options = Options {
            gateways: 0,
            ..options.clone()
        };
        let mut cluster = Box::pin(Self::start(&options, false)).await?;
        Box::pin(cluster.add_agents(options.agents, RESOURCES)).await?;
        cluster.wait_until_whole().await?;
        Ok(cluster)
    }

    /// Starts real agents with these resources each, and waits until they are active.
    pub async fn add_agents(&mut self, count: usize, resources: &str) -> Result<()> {
        if let Some(certificates) = &self.certificates {
            certificates.invite(Role::Agent, count).await?;
        }
        for address in free_addresses(count)? {
            let name = format!("agent-{}", self.agents.len() + 1);
            let agent = (self.launcher)
                .agent(&name, address, &self.addresses.join(","))
                .args(AGENT_FLAGS)
                .args([format!("--resources={resources}")])
                .args(self.tls_flags(Role::Agent));
            self.agents.push(agent.start()?);
            self.agent_addresses.push(address.to_string());
        }
        let operator = self.operator()?;
        wait_for("the agents to register", self.timeout, async || {
            self.check_runs()?;
            let active = active_agents(&operator).await?;
            Ok((active >= self.agents.len()).then_some(()))
        })
        .await
    }

    fn tls_flags(&self, role: Role) -> Vec<String> {
        let token = self.certificates.as_ref().map(|it| it.join_flag(role));
        let mode = format!("--tls={}", self.tls);
        std::iter::once(mode).chain(token).collect()
    }

    /// Returns the directory with the data and logs of all processes.
    pub fn dir(&self) -> &Path {
        &self.launcher.dir
    }

    /// Returns the masters' addresses for a client.
    pub(crate) fn target(&self) -> Result<Masters> {
        Ok(self.addresses.join(",").parse()?)
    }

    /// Creates a client for operator calls, which finds the leader by itself.
    pub(crate) fn operator(&self) -> Result<Operator> {
        Ok(Operator::new(self.target()?, self.timeout))
    }

    /// Returns a `caprock` command that authenticates if the cluster requires it.
    pub(crate) fn command(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.launcher.program);
        if let Some(certificates) = &self.certificates {
            command.env("CAPROCK_IDENTITY", certificates.of_first_master().path());
        }
        command
    }

    fn update_network(&self, place: usize) {
        if let (Some(net), Some(pid)) = (&self.net, self.masters[place].pid()) {
            net.know(pid, &name(place));
        }
    }

    /// Waits for a serving leader and returns its index.
    pub async fn leader(&mut self) -> Result<usize> {
        wait_for("a leader", self.timeout, async || {
            self.check_runs()?;
            Ok(serving_leader(&self.admin).await)
        })
        .await
    }

    /// Waits until all members follow one leader and have caught up with it.
    pub async fn wait_until_whole(&mut self) -> Result<()> {
        let mut target = None;
        wait_for("all members to join the quorum", self.timeout, async || {
            self.check_runs()?;
            let all = self.admin.status_of_each().await;
            let known: Vec<_> = all
                .into_iter()
                .filter_map(|(_, status)| status.ok())
                .collect();
            let Some(leader) = known.iter().find(|status| status.serving) else {
                return Ok(None);
            };
            let index = *target.get_or_insert(leader.applied_index);
            let follows = known.iter().filter(|status| {
                let one = status.leader.as_ref().map(|l| l.member_id);
                one == leader.leader.as_ref().map(|l| l.member_id)
                    && status.term == leader.term
                    && status.applied_index >= index
            });
            Ok((follows.count() == self.masters.len()).then_some(()))
        })
        .await
    }

    /// Returns a certificate for each agent if the cluster requires TLS, or else one configuration
    /// for all of them.
    pub async fn agent_certificates(&self, options: &Options) -> Result<Vec<Tls>> {
        match &self.certificates {
            Some(certificates) => certificates.issue(Role::Agent, None, options.agents).await,
            None => Ok(vec![Tls::new(options.tls)?]),
        }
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
        let operator = self.operator()?;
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
                self.masters[place].wait_for_exit(self.timeout).await?;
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
                mask: None,
                quota_configs: vec![config],
            }),
            ..Call::default()
        };
        let operator = self.operator()?;
        operator.call(call).await.context("cannot set the quota")?;
        Ok(())
    }

    /// Returns the log of each master and gateway.
    pub fn logs(&self) -> Vec<String> {
        let children = self.masters.iter().chain(&self.gateways);
        children.map(Process::log).collect()
    }

    /// Fails if a process has exited.
    pub fn check_runs(&mut self) -> Result<()> {
        let servers = self.masters.iter_mut().chain(&mut self.gateways);
        let mut children = servers.chain(&mut self.agents);
        children.try_for_each(Process::check_runs)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A killed agent would leave its executors running.
        for agent in &mut self.agents {
            agent.shut_down_agent(AGENT_SHUTDOWN);
        }
    }
}

/// Creates the directory of a cluster. A temporary one is removed when its handle is dropped,
/// unless `CAPROCK_TEST_KEEP` is set.
fn directory(options: &Options) -> Result<(PathBuf, Option<TempDir>)> {
    let Some(dir) = &options.dir else {
        let mut temporary = TempDir::with_prefix("caprock-bench-")?;
        temporary.disable_cleanup(std::env::var_os("CAPROCK_TEST_KEEP").is_some());
        return Ok((temporary.path().to_owned(), Some(temporary)));
    };
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok((dir.clone(), None))
}

/// Makes all clients of this process authenticate as an operator. It works once per process.
///
/// # Errors
/// Fails if no leader issues the certificate, or if a client has connected already.
async fn log_in(certificates: &Certificates) -> Result<()> {
    let mut issued = certificates
        .issue(Role::Operator, Some(OPERATOR), 1)
        .await?;
    let shared = caprock_client::tls::share(issued.remove(0));
    shared.map_err(|_| anyhow!("the clients have certificates already"))
}

/// Gives the benchmark's clients a password, because a gateway does not vouch for their
/// certificate. Returns the masters' flags that make them administrators.
fn admit_clients(dir: &Path) -> Result<[String; 2]> {
    let secret = rand::random::<u128>().to_string();
    let file = dir.join("credentials");
    let line = format!("{OPERATOR} {secret}\n");
    atomic_file::replace(&file, line.as_bytes(), Survives::ProcessCrash)?;
    let is_shared = caprock_client::credentials::share(OPERATOR, &secret);
    anyhow::ensure!(is_shared, "the clients have a password already");
    Ok([
        format!("--credentials={}", file.display()),
        format!(r#"--acls={{"role_bindings":[{{"role":"admin","principals":["{OPERATOR}"]}}]}}"#),
    ])
}

/// Returns the name of the master with this index.
fn name(place: usize) -> String {
    format!("master-{}", place + 1)
}
