//! The flags that masters and gateways share.

use std::net::SocketAddr;

use clap::Args;

use crate::ZkUrl;

/// Flags for master discovery through ZooKeeper.
#[derive(Debug, Clone, Default, Args)]
pub struct ZooKeeperFlags {
    /// Address on which to emulate ZooKeeper for master discovery, such as 0.0.0.0:2181
    #[arg(long, value_name = "IP:PORT", help_heading = "ZooKeeper")]
    pub zk_listen: Option<SocketAddr>,
    /// Register in an external ZooKeeper: a master while it is the leader, a gateway while the
    /// cluster has a leader
    #[arg(
        long,
        value_name = "zk://HOSTS/PATH",
        hide_env_values = true,
        help_heading = "ZooKeeper"
    )]
    pub zk_announce: Option<ZkUrl>,
}
