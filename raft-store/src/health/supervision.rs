//! Stops the member when one of its tasks or the Raft engine panics. It would otherwise keep
//! running without that part, for example as a leader that never notices the loss of its quorum.
//! It also stops a member that has lost data (see `rollback`) or whose state differs.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use anyhow::anyhow;
use futures::FutureExt;

use crate::OpenError;
use crate::disk::blocking::blocking;
use crate::disk::identity::Loss;
use crate::node::Node;
use crate::peers::polling;

const ADVICE: &str = "restart this member, and report the panic in its log as a bug";

/// Runs a task of the member.
pub(crate) async fn run(node: Arc<Node>, task: impl Future<Output = ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        let error = anyhow!("a task of the replicated log panicked; {ADVICE}");
        node.refuse(error).await;
    }
}

/// Handles the end of the engine. Unless it panicked, it was asked to stop or reported an error.
pub(crate) async fn engine_ended(node: &Node) {
    if !node.lifecycle.is_stopping() && node.metrics().running_state.is_ok() {
        node.refuse(anyhow!("the Raft engine panicked; {ADVICE}"))
            .await;
    }
}

/// Returns the error with which this member must stop if it has detected a loss. In that case it
/// also marks the directory and notifies the other members.
pub(crate) async fn loss_error(node: &Node) -> Option<OpenError> {
    let loss = node.integrity.rollback.loss()?;
    node.raft.runtime_config().elect(false);
    if let Loss::Contradicted(index) = loss {
        // This concerns the whole cluster, so it is logged even if it only prevents a start.
        tracing::error!(
            index,
            "the leader lacks committed entries; acknowledged changes were lost"
        );
    }
    let identity = node.identity.clone();
    let mark = move || identity.set_loss(loss);
    if let Err(error) = blocking(mark).await {
        tracing::error!(%error, "cannot mark the data directory as unusable");
    }
    // The request carries the report, so the responses are ignored.
    polling::query_all(node).await;
    Some(loss.error(node.options.data_dir.clone()))
}

/// Stops this member as soon as a message shows that data was lost.
pub(crate) async fn stop_on_loss(node: Arc<Node>) {
    let mut lost = node.integrity.rollback.losses();
    let detected = lost.wait_for(Option::is_some).await.is_ok();
    if !detected {
        return;
    }
    // Marking the directory waits for the disk, and the member must not serve meanwhile.
    node.resign();
    if let Some(error) = loss_error(&node).await {
        node.refuse(error.into()).await;
    }
}
