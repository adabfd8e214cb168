//! The addresses that other machines are given, on machines that resolve their own name to
//! 127.0.1.1, as Debian does.

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{EVERYWHERE, Launcher, Process};
use caprock_tests::cluster::LASTING_LEADER_VARIABLES;
use caprock_tests::process::binary;
use caprock_tests::{eventually, wire};
use serde_json::Value;

use crate::command::output;
use crate::own_machines::{Machines, shell, with_own_processes};

const NAMES: [&str; 3] = ["m1", "m2", "m3"];
const RESOURCES: &str = "--resources=cpus:1;mem:512;disk:100;ports:[31000-31000]";

/// Creates the machines, and makes the test a laptop in their network.
fn machines() -> Result<Machines> {
    let machines = Machines::new(&NAMES)?;
    shell("ip addr add 10.7.0.100/24 dev hub")?;
    std::fs::write(machines.disk("resolv.conf"), "nameserver 127.0.0.1\n")?;
    for name in NAMES.into_iter().chain(["laptop"]) {
        write_hosts(&machines, name, &NAMES)?;
    }
    shell(&use_names_of(&machines, "laptop"))?;
    Ok(machines)
}

/// Lets a machine resolve these names.
fn write_hosts(machines: &Machines, own: &str, known: &[&str]) -> Result<()> {
    let mut hosts = format!("127.0.0.1 localhost\n127.0.1.1 {own}\n");
    for name in known.iter().filter(|it| **it != own) {
        hosts += &format!("{} {name}\n", machines.ip(name));
    }
    Ok(std::fs::write(
        machines.disk(&format!("{own}.hosts")),
        hosts,
    )?)
}

/// Returns the commands that make a mount namespace resolve names as this machine does.
fn use_names_of(machines: &Machines, name: &str) -> String {
    let dir = machines.dir.path().display();
    format!(
        "mount --bind {dir}/{name}.hosts /etc/hosts; \
         mount --bind {dir}/resolv.conf /etc/resolv.conf"
    )
}

fn start(machines: &Machines, name: &str, role: &str, flags: &[&str]) -> Result<Process> {
    let mut launcher = Launcher::new(binary(), machines.dir.path()).open_to(EVERYWHERE);
    for (variable, value) in LASTING_LEADER_VARIABLES {
        launcher = launcher.variable(variable, value);
    }
    let process = format!("{name}-{role}");
    let disk = match role {
        "master" => format!("--data-dir={}", machines.disk(&process).display()),
        _ => format!("--work-dir={}", machines.disk(&process).display()),
    };
    let mut spec = launcher.process(&process).args([role, &disk]).args(flags);
    let names = use_names_of(machines, name);
    let boot = format!("hostname {name}; {names}; exec \"$@\"");
    let machine = ["ip", "netns", "exec", name, "unshare", "--uts"];
    spec.wrap(&[&machine[..], &["sh", "-ec", &boot, "boot"]].concat());
    spec.start()
}

fn start_agent(machines: &Machines, name: &str, flags: &[&str]) -> Result<Process> {
    let common = ["--listen=0.0.0.0:5051", "--launcher=posix", RESOURCES];
    start(machines, name, "agent", &[&common, flags].concat())
}

/// Starts a service whose instances each fill an agent.
async fn deploy(master: &str, count: usize) -> Result<()> {
    let service = ["--service", "--name=web", "--ports=1", "--cpus=1"];
    let count = format!("--count={count}");
    let submit = ["job", "submit", "--masters", master, &count];
    output(&[&submit[..], &service, &["--command=echo here; sleep 600"]].concat()).await?;
    Ok(())
}

/// Waits until a master publishes the service at these addresses, and returns its instances.
async fn published_at(master: &str, expected: &[&str]) -> Vec<Value> {
    eventually("the addresses of the service", async || {
        let answer = wire::get(master, "/services/web").await?;
        let service: Value = serde_json::from_str(&answer.text())?;
        let instances = service["instances"].as_array().context("no instances")?;
        let healthy = instances.iter().filter(|it| it["state"] == "healthy");
        let mut found: Vec<_> = healthy.filter_map(|it| it["address"].as_str()).collect();
        found.sort_unstable();
        ensure!(found == expected, "{service}");
        Ok(instances.clone())
    })
    .await
}

/// Checks that the state names a leader at this address, and no loopback address anywhere.
async fn check_leader(ip: &str) -> Result<()> {
    let text = wire::get(&format!("{ip}:5050"), "/state").await?.text();
    let state: Value = serde_json::from_str(&text)?;
    ensure!(state["leader"] == format!("master@{ip}:5050"), "{text}");
    ensure!(!text.contains("127.0."), "{text}");
    Ok(())
}

async fn dig(server: &str, name: &str, expected: &[&str]) {
    eventually(name, async || {
        let mut dig = tokio::process::Command::new("dig");
        dig.args([&format!("@{server}"), "+short", name]);
        let output = dig.output().await.context("install bind9-dnsutils")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let mut found: Vec<_> = text.lines().collect();
        found.sort_unstable();
        ensure!(found == expected, "{text}");
        Ok(())
    })
    .await;
}

#[test]
fn masters_and_agents_that_are_set_up_by_name_publish_no_loopback() -> Result<()> {
    let test = "discovery::addresses::\
                masters_and_agents_that_are_set_up_by_name_publish_no_loopback";
    with_own_processes(test, async {
        let machines = machines()?;
        // The default route leads to another network than the one of the cluster.
        shell(
            "ip -n m1 link add other up type veth peer name end
             ip -n m1 link set end up
             ip -n m1 addr add 10.8.0.1/24 dev other
             ip -n m1 route add default via 10.8.0.254",
        )?;
        // This master has to guess its address at first.
        write_hosts(&machines, "m1", &[])?;
        let quorum = "--quorum=1=m1:5050,2=m2:5050,3=m3:5050";
        let mut processes = Vec::new();
        for name in NAMES {
            let listen = ["--listen=0.0.0.0:5050", "--dns-listen=0.0.0.0:53"];
            let flags = [&listen[..], &["--id=0", quorum]].concat();
            processes.push(start(&machines, name, "master", &flags)?);
        }
        let ips = ["10.7.0.1", "10.7.0.2", "10.7.0.3"];
        eventually("the first master", async || {
            wire::get("10.7.0.1:5050", "/health").await
        })
        .await;
        write_hosts(&machines, "m1", &NAMES)?;
        let masters = "--masters=m1:5050,m2:5050,m3:5050";
        processes.push(start_agent(&machines, "m1", &[masters])?);
        processes.push(start_agent(&machines, "m2", &["--masters=localhost:5050"])?);
        let named = [masters, "--advertise=m3:5051"];
        processes.push(start_agent(&machines, "m3", &named)?);

        let all = "10.7.0.1:5050,10.7.0.2:5050,10.7.0.3:5050";
        for (ip, id) in ips.into_iter().zip(["1", "2", "3"]) {
            let transfer = ["quorum", "transfer-leader", "--masters", all, "--to", id];
            // A master that corrects its address gives up its leadership.
            eventually("the next leader", async || {
                output(&transfer).await?;
                check_leader(ip).await
            })
            .await;
            if id == "1" {
                deploy(all, 3).await?;
            }
            published_at(&format!("{ip}:5050"), &["10.7.0.1", "10.7.0.2", "m3"]).await;
            eventually("the state", async || check_leader(ip).await).await;
            dig(ip, "leader.caprock", &[ip]).await;
            dig(ip, "master.caprock", &ips).await;
            dig(ip, "web.jobs.caprock", &ips).await;
        }
        Ok(())
    })
}

#[test]
fn agent_whose_address_is_corrected_keeps_its_id_and_its_service() -> Result<()> {
    let test = "discovery::addresses::\
                agent_whose_address_is_corrected_keeps_its_id_and_its_service";
    with_own_processes(test, async {
        let machines = machines()?;
        // Only the machine's interfaces show the address of a single master and of its agent.
        let _master = start(&machines, "m1", "master", &["--listen=0.0.0.0:5050"])?;
        let (master, masters) = ("10.7.0.1:5050", "--masters=m1:5050");
        eventually("the leader", async || check_leader("10.7.0.1").await).await;
        let mut agent = start_agent(&machines, "m1", &[masters, "--advertise=127.0.0.1:5051"])?;
        deploy(master, 1).await?;
        let before = published_at(master, &["127.0.0.1"]).await;

        agent.kill()?;
        let _agent = start_agent(&machines, "m1", &[masters])?;
        let after = published_at(master, &["10.7.0.1"]).await;
        for field in ["agent_id", "task_id"] {
            ensure!(before[0][field] == after[0][field], "{before:?} {after:?}");
        }
        eventually("the job to show the new address", async || {
            let job = wire::get(master, "/jobs/web").await?.text();
            ensure!(job.contains("10.7.0.1"), "{job}");
            ensure!(!job.contains("127.0."), "{job}");
            Ok(())
        })
        .await;
        let logs = output(&["job", "logs", "--masters", master, "web"]).await?;
        ensure!(logs.matches("here").count() == 1, "{logs}");
        Ok(())
    })
}

#[test]
fn temporary_ipv6_address_is_not_published() -> Result<()> {
    let test = "discovery::addresses::temporary_ipv6_address_is_not_published";
    with_own_processes(test, async {
        let machines = machines()?;
        shell(
            "ip addr add 2001:db8::100/64 dev hub nodad
             ip -n m1 addr add 2001:db8::1/64 dev eth0 nodad
             ip netns exec m2 sh -ec 'cd /proc/sys/net/ipv6/conf/eth0
                 echo 2 >use_tempaddr; echo 0 >accept_dad'
             ip -n m2 addr add 2001:db8::2/64 dev eth0 mngtmpaddr nodad",
        )?;
        eventually("a temporary source address", async || {
            shell("ip -n m2 route get 2001:db8::1 | grep src | grep -v 'src 2001:db8::2 '")
        })
        .await;
        let (first, listen) = ("[2001:db8::1]:5050", "--listen=[::]:5050");
        let masters = format!("--masters={first}");
        let advertise = format!("--advertise={first}");
        let _first = start(&machines, "m1", "master", &[listen, &advertise])?;
        let identity = format!("--identity={}/tls", machines.disk("m1-master").display());
        let create = ["token", "create", "--spare", &masters, &identity];
        let token = eventually("a token", async || output(&create).await).await;
        let join = format!("--join={first}");
        let token = format!("--join-token={}", token.trim());
        let _spare = start(&machines, "m2", "master", &[listen, &join, &token])?;
        let agent = ["--listen=[::]:5051", "--launcher=posix", &masters];
        let _agent = start(&machines, "m2", "agent", &agent)?;
        eventually("the stable address", async || {
            let members = output(&["quorum", "status", &masters]).await?;
            ensure!(members.contains("[2001:db8::2]:5050"), "{members}");
            let agents = wire::get(first, "/slaves").await?.text();
            let pid = agents.replace(['[', ']'], "");
            ensure!(pid.contains("@2001:db8::2:5051"), "{agents}");
            Ok(())
        })
        .await;
        Ok(())
    })
}
