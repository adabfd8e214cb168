//! The asynchronous calls of a node, as boxed futures for the public handle.
//!
//! The compiler generates an `async fn`, with everything that it awaits or spawns, in each crate
//! that polls it. Behind these functions, openraft is generated once, in this crate.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::machine::ErasedMachine;
use crate::node::Node;
use crate::node::writes::{Applied, Author};
use crate::{
    Enrollment, LogIndex, MemberError, MemberId, OpenError, Options, ProposeError, TransferError,
};

type Call<'a, T, E> = BoxFuture<'a, Result<T, E>>;

pub(crate) fn open(
    options: Options,
    machine: Box<dyn ErasedMachine>,
) -> Call<'static, Arc<Node>, OpenError> {
    Box::pin(Node::open(options, machine))
}

pub(crate) fn propose(
    node: &Node,
    author: Author,
    command: Bytes,
) -> Call<'_, Applied, ProposeError> {
    Box::pin(node.propose(author, command))
}

pub(crate) fn ensure_linearizable(node: &Node) -> Call<'_, LogIndex, ProposeError> {
    Box::pin(node.ensure_linearizable())
}

pub(crate) fn ensure_current(node: &Node) -> Call<'_, LogIndex, ProposeError> {
    Box::pin(node.ensure_current())
}

pub(crate) fn retire(node: &Node) -> Call<'_, MemberId, TransferError> {
    Box::pin(node.retire())
}

pub(crate) fn offer_vote(node: &Node) -> BoxFuture<'_, ()> {
    Box::pin(node.offer_vote())
}

pub(crate) fn transfer_leadership(
    node: &Node,
    to: Option<MemberId>,
) -> Call<'_, MemberId, TransferError> {
    Box::pin(node.transfer_leadership(to))
}

pub(crate) fn add_learner(node: &Node, id: MemberId, address: String) -> Call<'_, (), MemberError> {
    Box::pin(node.add_learner(id, address))
}

pub(crate) fn enroll(
    node: &Node,
    id: MemberId,
    address: String,
    enrollment: Enrollment,
) -> Call<'_, (), MemberError> {
    Box::pin(node.enroll(id, address, enrollment))
}

pub(crate) fn promote(node: &Node, id: MemberId, force: bool) -> Call<'_, (), MemberError> {
    Box::pin(node.promote(id, force))
}

pub(crate) fn remove(node: &Node, id: MemberId, force: bool) -> Call<'_, (), MemberError> {
    Box::pin(node.remove(id, force))
}

pub(crate) fn save_snapshot(
    node: &Node,
    stale: bool,
    saved_at_ms: i64,
    version: String,
) -> Call<'_, BoxStream<'static, anyhow::Result<Bytes>>, ProposeError> {
    Box::pin(node.save_snapshot(stale, saved_at_ms, version))
}

pub(crate) fn take_snapshot(node: &Node) -> BoxFuture<'_, ()> {
    Box::pin(node.take_snapshot())
}

pub(crate) fn shutdown(node: &Node) -> BoxFuture<'_, ()> {
    Box::pin(node.shutdown())
}
