//! After the faults stop, the cluster converges: there is one leader, and every member is caught
//! up.

use std::collections::BTreeMap;

use anyhow::Result;
use caprock_raft_store::MemberId;

use crate::event::{Event, View, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

#[derive(Default)]
pub(super) struct Liveness {
    views: BTreeMap<MemberId, View>,
}

impl Oracle for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Status { member, view, .. } => {
                self.views.insert(*member, view.clone());
            }
            // A member reports its status later than the entries that it applies.
            What::Applied(applied) => {
                if let Some(view) = self.views.get_mut(&applied.member) {
                    view.last_log.0 = view.last_log.0.max(applied.index);
                }
            }
            What::Crashed { member, .. } | What::Stopped { member, .. } => {
                self.views.remove(member);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Liveness {
    /// `history` is `None` if the members no longer share one.
    pub(super) fn why_not_idle(
        &self,
        up: &[MemberId],
        history: Option<&History>,
    ) -> Option<String> {
        let mut leaders = self.views.iter();
        let leader = leaders.find(|(id, view)| up.contains(id) && view.ready);
        let Some((leader, leads)) = leader else {
            return Some(format!("there is no leader: {}", self.describe()));
        };
        for (id, _) in &leads.members {
            if !up.contains(id) {
                return Some(format!("m{id} is a member and does not run"));
            }
            let view = self.views.get(id);
            let follows = view.is_some_and(|view| {
                view.leader == Some(*leader)
                    && view.applied == leads.last_log
                    && view.members == leads.members
                    && history.is_none_or(|it| it.position(*id) == it.last())
            });
            if !follows {
                return Some(format!(
                    "m{id} has not caught up with m{leader}, or has applied {:?}: {}",
                    history.map(|it| it.position(*id)..it.last()),
                    self.describe()
                ));
            }
        }
        None
    }

    fn describe(&self) -> String {
        let views = self.views.iter();
        let views = views.map(|(id, view)| format!("m{id} {view}"));
        views.collect::<Vec<_>>().join("; ")
    }
}
