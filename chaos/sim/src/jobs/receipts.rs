//! Receipts of the user's requests, as a master writes them. The runner recognizes a retry only
//! while it has the job, and a low quota evicts a finished job almost immediately. Other worlds
//! have no receipts, so that they test the runner's own keys.

use caprock_jobs::JobId;
use caprock_proto::caprock::registry::Receipt;

use crate::sizes::Sizing;
use crate::world::World;

fn key(request: usize) -> String {
    format!("/request/jobs/{request}")
}

impl World {
    /// Returns the answer to an earlier attempt. It reads the log and not the registry, because the
    /// user retries for longer than a key is remembered.
    pub(super) fn first_answer(&self, member: usize, request: usize) -> Option<Vec<JobId>> {
        let applied = self.quorum.log.iter().take(self.members[member].applied);
        let mut receipts = applied.flatten().flat_map(|entry| &entry.receipts);
        let key = key(request);
        let receipt = receipts.find(|receipt| receipt.key == key)?;
        Some(serde_json::from_slice(&receipt.response).expect("the simulator wrote it"))
    }

    /// Returns the receipt to write with the changes of an accepted request.
    pub(super) fn receipt(&self, member: usize, request: usize, ids: &[JobId]) -> Option<Receipt> {
        let is_needed =
            self.sizing() != Sizing::Default && self.first_answer(member, request).is_none();
        is_needed.then(|| Receipt {
            key: key(request),
            response: serde_json::json!(ids).to_string().into(),
            ..Receipt::default()
        })
    }
}
