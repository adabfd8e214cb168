//! Member-to-member gRPC: the client for openraft's messages, and their handlers.

mod append;
mod batching;
mod channels;
mod client;
mod flow;
mod pieces;
mod server;
mod snapshot;
mod uplink;

use caprock_proto::caprock::raft::Header;

use crate::MemberId;
use crate::disk::identity::MemberIdentity;

pub(crate) use channels::{Channels, Lane};
pub(crate) use client::Network;
pub(crate) use server::{AdmitJoin, ConfirmRead, Service, Throttle};
pub(crate) use uplink::Uplink;

/// The maximum size of a message between members. It fits 2 MiB of entries plus one command of the
/// maximum size, or a 4 MiB chunk.
pub(crate) const MESSAGE_BYTES_MAX: usize = 96 * 1024 * 1024;

/// Builds the header that identifies this member to the recipient.
pub(crate) fn header(from: &MemberIdentity, to: MemberId) -> Header {
    Header {
        cluster_id: from.cluster_id(),
        from: from.member_id(),
        to,
        epoch: from.epoch(),
        ..Header::default()
    }
}
