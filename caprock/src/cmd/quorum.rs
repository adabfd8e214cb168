//! `caprock quorum`: shows and changes the members, transfers leadership, and recovers a cluster
//! that has lost its quorum.

pub mod members;
mod recover;
mod replace;
mod status;
pub mod survey;

use std::process::ExitCode;

use caprock_client::{Admin, ClientError};
use caprock_proto::caprock::admin::TransferLeaderResponse;

use crate::block_on;
use crate::cli::{QueryFlags, QuorumCommand, QuorumFlags};
use crate::cmd::interaction::confirm_on_terminal;
use crate::cmd::retry::with_retries;
use crate::output::{self, Format};

pub fn run(flags: &QuorumFlags) -> anyhow::Result<ExitCode> {
    if let Some(query) = membership_change(&flags.command) {
        block_on(survey::require_one_cluster(&query.target.masters))??;
    }
    match &flags.command {
        QuorumCommand::Status(query) => status::run(query),
        QuorumCommand::TransferLeader { query, to, member } => {
            transfer_leader(query, to.or(*member))
        }
        QuorumCommand::Add(flags) => {
            let ((id, address), query) = (&flags.member, &flags.query);
            let id = match id {
                Some(id) => *id,
                None => block_on(async {
                    let leader = members::leader_status(&query.target).await?;
                    members::identify(&query.target, &leader, address).await
                })??,
            };
            let wait = (!flags.learner).then_some(flags.wait);
            let added = block_on(members::add(&query.target, (id, address), wait))??;
            members::print(query.output, &added)
        }
        QuorumCommand::Promote { query, id, force } => {
            let promoted = block_on(members::promote(&query.target, *id, *force))??;
            members::print(query.output, &promoted)
        }
        QuorumCommand::Remove {
            query,
            id,
            force,
            confirmation,
        } => {
            confirm_on_terminal(confirmation.yes, &format!("remove member {id} permanently"))?;
            let left = block_on(members::remove(&query.target, *id, *force))??;
            members::print(query.output, &left)
        }
        QuorumCommand::Replace(flags) => members::print(
            flags.query.output,
            &block_on(Box::pin(replace::run(flags)))??,
        ),
        QuorumCommand::Recover(flags) => recover::run(flags),
    }
}

/// Returns the flags that name the cluster, if the command changes its members.
fn membership_change(command: &QuorumCommand) -> Option<&QueryFlags> {
    match command {
        QuorumCommand::Add(flags) => Some(&flags.query),
        QuorumCommand::Replace(flags) => Some(&flags.query),
        QuorumCommand::Promote { query, .. } | QuorumCommand::Remove { query, .. } => Some(query),
        QuorumCommand::Status(_)
        | QuorumCommand::TransferLeader { .. }
        | QuorumCommand::Recover(_) => None,
    }
}

fn transfer_leader(query: &QueryFlags, to: Option<u64>) -> anyhow::Result<ExitCode> {
    let target = &query.target;
    let admin = Admin::new(target.masters.clone());
    let answer = with_retries(target, async || match admin.transfer_leader(to).await {
        // An earlier run or attempt may have succeeded.
        Err(error @ ClientError::Status { status: 400, .. }) => {
            let (_, status) = admin.leader_status().await?;
            let leader = status.leader.filter(|it| Some(it.member_id) == to);
            let leader = leader.ok_or(error)?;
            eprintln!("member {} is already the leader", leader.member_id);
            Ok(TransferLeaderResponse {
                leader: Some(leader),
                term: status.term,
            })
        }
        answer => answer,
    });
    let answer = block_on(answer)??;
    match answer.leader {
        Some(leader) if query.output == Format::Json => {
            let (id, address, term) = (leader.member_id, leader.address, answer.term);
            output::print_one(
                &serde_json::json!({"member_id": id, "address": address, "term": term}),
            )?;
            Ok(ExitCode::SUCCESS)
        }
        Some(leader) => {
            println!(
                "member {} at {} leads term {}",
                leader.member_id, leader.address, answer.term
            );
            Ok(ExitCode::SUCCESS)
        }
        None => anyhow::bail!("the leader stepped down, and no other member leads yet"),
    }
}
