//! The interim response to a scheduler call that arrived in a batch.

use caprock_master_api::batch::QUEUED;
use caprock_proto::caprock::gateway::CallResponse;
use futures::channel::mpsc;

/// A request extension with which a handler reports that its call is in the leader's queue.
#[derive(Debug, Clone)]
pub struct QueueNotice {
    /// The position of the call in its batch.
    pub index: u32,
    pub responses: mpsc::UnboundedSender<CallResponse>,
}

impl QueueNotice {
    /// Sends the interim response.
    pub fn send(&self) {
        let response = CallResponse {
            index: self.index,
            status: QUEUED,
            ..CallResponse::default()
        };
        // This fails only if the batch was cancelled.
        drop(self.responses.unbounded_send(response));
    }
}
