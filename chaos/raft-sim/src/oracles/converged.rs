//! After committed entries were lost, each member either has the registry of all others or stops
//! and names the cause. This is the only promise about state that holds then.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use caprock_raft_store::MemberId;
use caprock_registry::Registry;

use crate::event::{Event, What};
use crate::oracles::history::History;
use crate::oracles::{End, Oracle};

#[derive(Default)]
pub(super) struct Converged {
    registries: BTreeMap<MemberId, Registry>,
}

impl Oracle for Converged {
    fn name(&self) -> &'static str {
        "no silent divergence"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Applied(applied) => {
                self.registries
                    .insert(applied.member, applied.registry.clone());
            }
            What::Restored { member, registry } => {
                self.registries.insert(*member, registry.clone());
            }
            What::Stopped { member, reason } => {
                if !reason.contains("rolled back") && !reason.contains("removed") {
                    bail!("m{member} stops: {reason}");
                }
                self.registries.remove(member);
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &End, _history: &History) -> Result<()> {
        // A member that was removed keeps the state that it had then.
        self.registries
            .retain(|id, _| end.log_entries.contains_key(id));
        let mut digests = self.registries.iter().map(|(id, it)| (id, it.digest()));
        let (first, digest) = digests.next().context("no member has a registry")?;
        match digests.find(|(_, other)| *other != digest) {
            Some((other, _)) => bail!("m{first} and m{other} have different registries"),
            None => Ok(()),
        }
    }
}
