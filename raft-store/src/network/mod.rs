//! Member to member over gRPC: the engine's messages one way, their handlers the other.

mod batching;
mod channels;
mod client;
mod server;
mod snapshot;

use caprock_proto::caprock::raft::Header;

use crate::MemberId;
use crate::identity::Identity;

pub(crate) use channels::{Channels, Lane};
pub(crate) use client::Network;
pub(crate) use server::{AdmitJoin, Service, Throttle};

/// No message between members is larger: 2 MiB of entries and one more, which may be as large as a
/// command, or a chunk of 4 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 96 * 1024 * 1024;

/// Names this member to the one that a message is for.
pub(crate) fn header(from: &Identity, to: MemberId) -> Header {
    Header {
        cluster_id: from.cluster_id(),
        from: from.member_id(),
        to,
        epoch: from.epoch(),
        ..Header::default()
    }
}
