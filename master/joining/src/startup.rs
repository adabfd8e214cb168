//! Decides which member a starting master is, unless `--id` says so.

use anyhow::{bail, ensure};
use caprock_master_state::config::{MasterConfig, MemberId};
use caprock_pki::{AnyToken, JoinToken};
use caprock_process::invalid_setting::InvalidSetting;
use caprock_raft_store::offline;

use crate::assignment::Attempt;
use crate::returning;

/// Sets the ID of this master and its entry in `quorum`. The ID stays 0 if the master has to
/// [`join`](crate::join) first. `own_entry` finds the entry of this machine in `--quorum`.
///
/// The data directory decides before a token does, and a token before `--quorum`. A token that is
/// spent, or meant for another master with the same configuration, therefore has no effect.
///
/// # Errors
/// Fails if the flags contradict each other, or nothing names an ID.
pub fn find_place(
    config: &mut MasterConfig,
    own_entry: impl Fn(&MasterConfig) -> anyhow::Result<MemberId>,
) -> anyhow::Result<()> {
    let attempt = Attempt::load(&config.data_dir)?;
    if let Some(attempt) = &attempt
        && returning::resume(attempt, config)?
    {
        return Ok(());
    }
    let assignment = attempt.as_ref().and_then(|it| it.assignment.as_ref());
    // An unreadable token is reported later, and only if it is needed.
    let token = member_token(config).ok().flatten();
    let has_addresses = !config.join_addresses.is_empty();
    // 1 is the default of --id, and the leader never assigns it.
    let is_default = config.id == 1 && config.quorum.is_empty();
    let joins = has_addresses || attempt.is_some() || token.is_some();
    if config.id != 0 && !(is_default && joins) {
        if let Some(assignment) = assignment.filter(|it| it.id == config.id) {
            assignment.apply_to(config);
        } else if has_addresses || (token.is_some() && !config.data_dir.join("raft").exists()) {
            let text = "the leader assigns the ID of a master that has --join, or a token for a \
                        voter, a spare or a replacement: omit --id, or set it to 0";
            bail!(InvalidSetting(text.into()));
        }
        return Ok(());
    }

    let stored = match offline::member_of(&config.data_dir) {
        Ok(stored) => stored,
        // Opening the log reports this error, or waits for free space. It needs some ID for that.
        Err(error) => {
            match assignment {
                Some(assignment) => assignment.apply_to(config),
                None if config.quorum.is_empty() => return Err(error.into()),
                None => config.id = own_entry(config)?,
            }
            return Ok(());
        }
    };
    // A directory that the cluster has never admitted may start over with a new token.
    let is_new_token = |token: &JoinToken| attempt.as_ref().is_none_or(|it| it.token != token.id());
    let assignment = assignment.filter(|assignment| match stored {
        Some(id) => id == assignment.id,
        None => !token.as_ref().is_some_and(is_new_token),
    });
    if let Some(assignment) = assignment {
        assignment.apply_to(config);
    } else if let Some(id) = stored {
        let own = take_own_entry(config, own_entry);
        config.id = id;
        config.quorum.extend(own.map(|address| (id, address)));
        if !config.quorum.is_empty() && !config.quorum.contains_key(&id) {
            config.quorum.insert(id, config.advertised_address());
        }
    } else if has_addresses || token.is_some() {
        let own = take_own_entry(config, own_entry);
        config.advertise = config.advertise.take().or(own);
        let listed = std::mem::take(&mut config.quorum);
        config.join_addresses.extend(listed.into_values());
        let text = "this token adds a master to a cluster: pass --join with the address of any \
                    of its masters";
        ensure!(
            !config.join_addresses.is_empty(),
            InvalidSetting(text.into())
        );
        config.id = 0;
    } else {
        config.id = own_entry(config)?;
    }
    Ok(())
}

/// Removes this machine's entry from `--quorum`, because its ID may be outdated, and returns its
/// address. A machine that has joined later has none.
fn take_own_entry(
    config: &mut MasterConfig,
    own_entry: impl Fn(&MasterConfig) -> anyhow::Result<MemberId>,
) -> Option<String> {
    let id = own_entry(config).ok()?;
    config.quorum.remove(&id)
}

/// Returns the join token, if it gives a place in the quorum.
pub(crate) fn member_token(config: &MasterConfig) -> anyhow::Result<Option<JoinToken>> {
    Ok(match config.join.token()? {
        Some(AnyToken::Join(token)) if token.adds_member() => Some(token),
        _ => None,
    })
}
