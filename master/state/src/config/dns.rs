//! The flags of the DNS server.

use std::net::{IpAddr, SocketAddr};

use anyhow::anyhow;
use caprock_discovery::dns::Domain;
use caprock_model::parse_duration;
use clap::Args;

const DNS_PORT: u16 = 53;

/// Flags for service discovery over DNS.
#[derive(Debug, Clone, Args)]
pub struct DnsFlags {
    /// Addresses on which to answer DNS queries over UDP and TCP, such as 10.0.0.1:53. DNS has no
    /// authentication: any client that reaches them can look up all tasks
    #[arg(id = "dns_listen", long = "dns-listen", value_name = "IP:PORT,...")]
    #[arg(value_delimiter = ',', value_parser = address, help_heading = "DNS")]
    pub listen: Vec<SocketAddr>,
    /// Domains under which tasks have names, as in web.jobs.caprock. Tasks are told their names
    /// in the first one
    #[arg(id = "dns_domains", long = "dns-domains", value_name = "DOMAIN,...")]
    #[arg(
        value_delimiter = ',',
        default_value = "caprock,mesos",
        help_heading = "DNS"
    )]
    pub domains: Vec<Domain>,
    /// How long clients may cache an answer; keep it below the stop_delay of services
    #[arg(id = "dns_ttl", long = "dns-ttl", value_name = "DURATION")]
    #[arg(default_value = "1secs", value_parser = ttl_seconds, help_heading = "DNS")]
    pub ttl_seconds: u32,
    /// Name servers that receive the queries for other domains; by default they are refused
    #[arg(id = "dns_forward", long = "dns-forward", value_name = "IP[:PORT],...")]
    #[arg(value_delimiter = ',', value_parser = address, help_heading = "DNS")]
    pub forward: Vec<SocketAddr>,
}

pub(crate) fn address(text: &str) -> anyhow::Result<SocketAddr> {
    let without_port = |_| text.parse().map(|ip: IpAddr| (ip, DNS_PORT).into());
    let parsed = text.parse().or_else(without_port);
    parsed.map_err(|_| anyhow!("expected an IP address with an optional port, such as 10.0.0.1:53"))
}

fn ttl_seconds(text: &str) -> anyhow::Result<u32> {
    let ms = parse_duration(text)?.0;
    let seconds = u32::try_from(ms / 1000).ok();
    let seconds = seconds.filter(|seconds| ms % 1000 == 0 && *seconds <= 86_400);
    seconds.ok_or_else(|| anyhow!("expected whole seconds, up to one day"))
}
