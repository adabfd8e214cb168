//! A cluster whose first agent runs both proxies on known ports, so that a test can reach them
//! without the masters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Net, free_addresses};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Process, eventually, wire};

use super::{DNS_HOST, HAPROXY, TRAEFIK, start_agents, submit, task_logs};

pub struct Edge {
    pub cluster: Cluster,
    /// The job files of Traefik and HAProxy.
    pub recipes: [String; 2],
    /// Their addresses for HTTP.
    pub proxies: [String; 2],
    /// The other ports of each agent.
    pub ports: [Vec<u16>; 2],
}

impl Edge {
    /// Starts the cluster. A test can change the recipes before it starts the proxies.
    pub async fn start(masters: usize, traefik: &str) -> Result<Self> {
        Self::start_behind(None, masters, traefik).await
    }

    /// Starts a cluster whose masters reach each other through `net`, if there is one. Its relays
    /// are slow on a busy machine, and a test that cuts off a follower needs it to stay one.
    pub async fn start_behind(net: Option<&Net>, masters: usize, traefik: &str) -> Result<Self> {
        let listen = free_addresses(masters)?;
        let peers = net.map_or(Ok(listen.clone()), |_| free_addresses(masters))?;
        let mut cluster = Cluster::start_masters(test_dir()?, &[], &[])?;
        let mut haproxy = HAPROXY.to_owned();
        for (place, master) in cluster
            .launcher()
            .masters(&listen, &peers)
            .into_iter()
            .enumerate()
        {
            let dns = format!("{DNS_HOST}:{}", free_ports(1)?[0]);
            haproxy = haproxy.replace(&format!("10.0.0.{}:8600", place + 1), &dns);
            let mut master = master.args([format!("--dns-listen={dns}")]);
            if let Some(net) = net {
                net.serve(&master.name, peers[place], listen[place]).await?;
                master = master.args(LASTING_LEADER);
            }
            let master = Process::launch(master, listen[place].port())?;
            if let Some(net) = net {
                net.know(master.pid().context("it runs")?, &master.name);
            }
            cluster.masters.push(master);
        }
        let unused = |line: &&str| line.contains("10.0.0.");
        let haproxy: String = haproxy
            .split_inclusive('\n')
            .filter(|it| !unused(it))
            .collect();
        let mut ports = start_agents(&mut cluster).await?;
        let http = [ports[0].remove(0), ports[0].remove(0)];
        let traefik = TRAEFIK.replace("exec traefik", &format!("exec {traefik}"));
        let recipes = [
            traefik.replace("http: 31980", &format!("http: {}", http[0])),
            haproxy.replace("http: 31990", &format!("http: {}", http[1])),
        ];
        let proxies = http.map(|port| format!("127.0.0.1:{port}"));
        Ok(Self {
            cluster,
            recipes,
            proxies,
            ports,
        })
    }

    /// Starts the proxies and these services, and waits until all are ready.
    pub fn deploy(&self, services: &[serde_json::Value]) -> Result<()> {
        // HAProxy goes first, so that Traefik's automatic port cannot be its fixed one.
        let proxies = self.recipes.iter().rev();
        let proxies =
            proxies.map(|it| format!("{it}  min_healthy_time: 0s\nconstraints: number == 0\n"));
        let documents: Vec<String> = proxies
            .chain(services.iter().map(|it| format!("{it}\n")))
            .collect();
        submit(&self.cluster, &documents.join("---\n"))
    }

    /// Waits until four requests in a row through each proxy get this status and text.
    pub async fn expect(&self, status: u16, text: &str) {
        for proxy in &self.proxies {
            eventually(&format!("{status} {text} from {proxy}"), async || {
                for _ in 0..4 {
                    let answer = wire::get(proxy, "/").await?;
                    let is_expected = answer.status == status && answer.text().contains(text);
                    ensure!(is_expected, "{} {}", answer.status, answer.text());
                }
                Ok(())
            })
            .await;
        }
    }

    /// Sends requests through both proxies while `change` runs, and returns the responses.
    ///
    /// # Panics
    /// Panics if a request fails.
    pub async fn under_load(
        &mut self,
        change: impl AsyncFnOnce(&mut Self) -> Result<()>,
    ) -> Result<BTreeSet<String>> {
        let is_done = Arc::new(AtomicBool::new(false));
        let client = tokio::spawn(request_until(self.proxies.clone(), Arc::clone(&is_done)));
        change(self).await?;
        is_done.store(true, Ordering::Relaxed);
        // Only a panic prints the logs of the masters and agents.
        Ok(client.await?.unwrap_or_else(|error| {
            panic!(
                "a request has failed: {error:#}\n{}",
                task_logs(&self.cluster)
            )
        }))
    }
}

async fn request_until(proxies: [String; 2], is_done: Arc<AtomicBool>) -> Result<BTreeSet<String>> {
    let mut seen = BTreeSet::new();
    while !is_done.load(Ordering::Relaxed) {
        for (name, proxy) in ["Traefik", "HAProxy"].into_iter().zip(&proxies) {
            let answer = wire::get(proxy, "/").await.context(name)?;
            ensure!(
                answer.status == 200,
                "{name}: {} {}",
                answer.status,
                answer.text()
            );
            seen.insert(answer.text());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(seen)
}
