//! Flags of `caprock gateway`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use caprock_client::Masters;
use caprock_gateway::GatewayConfig;
use caprock_gateway::zookeeper::ZooKeeperFlags;
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_master::config::milliseconds;
use clap::Args;

#[derive(Debug, Args)]
pub struct GatewayFlags {
    /// Addresses of all masters in the quorum
    #[arg(long, value_name = "HOST:PORT,...", default_value = super::values::LOCAL_MASTER)]
    #[arg(value_parser = super::values::masters)]
    pub masters: Masters,
    /// Address on which to accept scheduler connections
    #[arg(long, default_value = "127.0.0.1:5060", value_name = "IP:PORT")]
    pub listen: SocketAddr,
    /// Override the IP address of --listen
    #[arg(long, help_heading = "Mesos compatibility")]
    pub ip: Option<IpAddr>,
    /// Address that schedulers connect to, if different from --listen (for example, behind NAT)
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// How long to queue calls while there is no leader before responding with 503
    #[arg(long, default_value = "5secs", value_parser = milliseconds, value_name = "DURATION")]
    #[arg(help_heading = "Tuning")]
    pub hold: u64,
    /// How long to keep a scheduler's event stream open while there is no leader
    #[arg(long, default_value = "1mins", value_parser = milliseconds, value_name = "DURATION")]
    #[arg(help_heading = "Tuning")]
    pub stream_hold: u64,
    /// Origins whose web pages may use the API, such as https://ui.example.com; * gives every page
    /// read-only access
    #[arg(long, value_name = "ORIGIN,...")]
    pub cors_allow_origin: Option<Cors>,
    #[command(flatten)]
    pub limits: Limits,
    #[command(flatten)]
    pub zookeeper: ZooKeeperFlags,
    #[command(flatten)]
    pub tls: caprock_tls::Flags,
    #[command(flatten)]
    pub join: caprock_pki::JoinFlags,
    /// Directory for the gateway's certificate and libmesos scheduler records; must persist across
    /// restarts
    #[arg(long, value_name = "DIR", default_value = "caprock-gateway")]
    pub data_dir: PathBuf,
    /// TOML configuration file whose keys are the names of these flags
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub log: crate::logging::LogFlags,
}

impl GatewayFlags {
    /// Returns the gateway's settings.
    pub fn to_config(&self) -> GatewayConfig {
        let ip = self.ip.unwrap_or(self.listen.ip());
        let listen = SocketAddr::new(ip, self.listen.port());
        GatewayConfig {
            hold_ms: self.hold,
            stream_wait_ms: self.stream_hold,
            cors_allow_origin: self.cors_allow_origin.clone().unwrap_or_default(),
            tls: self.tls.clone(),
            advertise: self.advertise.clone(),
            zookeeper: self.zookeeper.clone(),
            limits: self.limits.clone(),
            join: self.join.clone(),
            data_dir: self.data_dir.clone(),
            ..GatewayConfig::new(listen, self.masters.addresses().to_vec())
        }
    }
}
