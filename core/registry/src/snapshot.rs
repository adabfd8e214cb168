//! Serialises the state as a stream of chunks and restores it. Snapshots are written to disk and
//! sent to lagging members.
//!
//! The chunks are in this order: header, history limits, maintenance, removed agents, agents,
//! frameworks, completed frameworks, executors, operations, tasks (live, unreachable, completed),
//! idempotency keys, quotas, weights, job records, secrets, teams, CAs, join tokens, certificates,
//! the audit trail, trailer.
//! Each chunk refers only to earlier chunks. Derived data is recomputed instead of being written.

mod restore;
mod task_record;

use std::iter;

use bytes::Bytes;
use caprock_model::Role;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_proto::caprock::registry::{SnapshotChunk, SnapshotHeader, SnapshotTrailer};
use caprock_proto::mesos::v1::WeightInfo;

use crate::digest::Hasher;
use crate::{FORMAT, Registry, jobs, removed};
use task_record::TaskList;

pub use restore::RestoreError;

impl Registry {
    /// Returns the snapshot's chunks as they are stored, each with its length prefix. Call this on
    /// a clone so that the state does not change meanwhile.
    pub fn encoded_chunks(&self) -> impl Iterator<Item = Vec<u8>> {
        let header = encode(Chunk::Header(SnapshotHeader {
            format: FORMAT,
            cluster_id: self.cluster_id().unwrap_or_default().to_owned(),
            applied_index: self.applied(),
        }));
        let (mut records, mut hasher, mut chunks) = (self.records(), Some(Hasher::new(self)), 1);
        iter::once(header).chain(iter::from_fn(move || {
            let Some(record) = records.next() else {
                let digest = hasher.take()?.finish().0.to_vec().into();
                return Some(encode(Chunk::Trailer(SnapshotTrailer { chunks, digest })));
            };
            hasher.as_mut()?.add_encoded(&record);
            chunks += 1;
            Some(record)
        }))
    }

    /// Returns the snapshot's chunks as a reader decodes them.
    pub fn chunks(&self) -> impl Iterator<Item = SnapshotChunk> {
        self.encoded_chunks().map(|chunk| {
            SnapshotChunk::from_delimited(Bytes::from(chunk)).expect("it was just encoded")
        })
    }

    /// Returns all encoded records in the order of the snapshot. They are encoded before they are
    /// chained, because each step of the chain would copy a `Chunk` of several kilobytes.
    pub(crate) fn records(&self) -> Box<dyn Iterator<Item = Vec<u8>> + '_> {
        let settings = [
            (self.revision != 0).then(|| encode(Chunk::Revision(self.revision))),
            self.history_limits.map(Chunk::HistoryLimits).map(encode),
            (self.maintenance.to_record().map(Chunk::Maintenance)).map(encode),
            self.openings.to_record().map(Chunk::Openings).map(encode),
            self.migration_record().map(Chunk::Migration).map(encode),
            (self.settings.version != 0).then(|| encode(Chunk::Settings((*self.settings).clone()))),
            self.quarantine()
                .map(|it| encode(Chunk::Hold(it.to_record()))),
        ];
        let removed_agents = self
            .removed_agents
            .iter()
            .map(|(id, removed)| Chunk::RemovedAgent(removed::to_record(id, removed)));
        let agents = self.agents().map(|agent| Chunk::Agent(agent.to_record()));
        let frameworks = self
            .frameworks()
            .map(|framework| Chunk::Framework(framework.to_record()));
        let completed_frameworks = self
            .completed_frameworks()
            .map(|framework| Chunk::CompletedFramework(framework.to_record()));
        let executors = self
            .agents()
            .flat_map(|agent| agent.executors.values())
            .map(|executor| Chunk::Executor(executor.to_record()));
        let operations = self
            .agents()
            .flat_map(|agent| agent.operations.values())
            .map(|operation| Chunk::Operation(operation.to_record()));
        let outcomes = self
            .idempotency
            .iter()
            .map(|kept| Chunk::IdempotentOutcome(kept.to_record()));
        let jobs = self.job_records();
        let jobs = jobs.map(|(key, value)| Chunk::Job(jobs::to_record(key, value)));
        let teams = self.teams.iter().map(|team| Chunk::Team(team.to_record()));
        let revoked_users = self.revoked_users().cloned().map(Chunk::RevokedUser);
        let ended_tokens = self.ended_tokens.values().cloned().map(Chunk::EndedTokens);
        Box::new(
            (settings.into_iter().flatten())
                .chain(removed_agents.map(encode))
                .chain(agents.map(encode))
                .chain(frameworks.map(encode))
                .chain(completed_frameworks.map(encode))
                .chain(executors.map(encode))
                .chain(operations.map(encode))
                .chain(self.task_records())
                .chain(outcomes.map(encode))
                .chain(self.quota_records().map(encode))
                .chain(jobs.map(encode))
                .chain(self.secrets().cloned().map(Chunk::Secret).map(encode))
                .chain(teams.map(encode))
                .chain(revoked_users.map(encode))
                .chain(ended_tokens.map(encode))
                .chain(self.pki.records().map(encode))
                .chain(self.audit_records().cloned().map(Chunk::Audit).map(encode)),
        )
    }

    fn quota_records(&self) -> impl Iterator<Item = Chunk> {
        let quotas = self.quotas();
        let quotas = quotas.map(|(role, quota)| Chunk::Quota(quota.to_config(role)));
        let weight = |(role, weight): (&Role, f64)| {
            let role = Some(role.to_string());
            Chunk::Weight(WeightInfo { role, weight })
        };
        quotas.chain(self.weights().map(weight))
    }

    fn task_records(&self) -> impl Iterator<Item = Vec<u8>> {
        let tasks = self
            .frameworks()
            .flat_map(|framework| framework.tasks.values())
            .map(|task| task_record::encode(task, TaskList::Live));
        let unreachable = self
            .frameworks()
            .flat_map(|framework| framework.unreachable_tasks.values())
            .map(|task| task_record::encode(task, TaskList::Unreachable));
        let completed = self
            .frameworks()
            .chain(self.completed_frameworks())
            .flat_map(|framework| framework.completed_tasks.iter())
            .map(|task| task_record::encode(task, TaskList::Completed));
        tasks.chain(unreachable).chain(completed)
    }
}

fn encode(chunk: Chunk) -> Vec<u8> {
    SnapshotChunk { chunk: Some(chunk) }.to_delimited()
}

#[cfg(test)]
mod tests;
