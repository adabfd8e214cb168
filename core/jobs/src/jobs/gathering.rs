//! Holds offers for a gang until it has enough of them, because offers for different agents do not
//! always arrive together.
//!
//! Only one gang holds offers at a time, only while the unused resources suffice for all of its
//! tasks, and only briefly. Gangs therefore cannot wait for each other. Nothing is stored, because
//! offers do not survive a failover either.

use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::OfferId;

use super::Jobs;
use super::offers::Room;
use crate::job::JobId;

/// How long a gang holds offers, and how long all gangs then leave them to other work.
const HOLD: DurationMs = DurationMs::from_secs(10);

/// The offers that one gang holds.
#[derive(Clone, Debug)]
pub(super) struct Gathering {
    pub job: JobId,
    pub role: String,
    pub until: Millis,
    pub rooms: Vec<Room>,
}

impl Jobs {
    /// Returns whether a gang may hold offers now.
    pub(super) fn may_gather(&self, now: Millis) -> bool {
        let from = self.gather_from;
        !self.planning && self.gathering.is_none() && from.is_none_or(|from| from <= now)
    }

    /// Adds the offers that are held in a role to new ones. Returns their gang and its deadline.
    pub(super) fn add_held(
        &mut self,
        role: &str,
        rooms: &mut Vec<Room>,
    ) -> Option<(JobId, Millis)> {
        let gathering = self.gathering.take_if(|gathering| gathering.role == role)?;
        for held in gathering.rooms {
            let same = rooms
                .iter_mut()
                .find(|it| it.offer.agent_id == held.offer.agent_id);
            match same {
                Some(room) => room.merge(held),
                None => rooms.push(held),
            }
        }
        Some((gathering.job, gathering.until))
    }

    /// Holds offers for a gang. `before` is the result of [`Jobs::add_held`].
    pub(super) fn hold(
        &mut self,
        now: Millis,
        (job, role): (JobId, &str),
        rooms: Vec<Room>,
        before: Option<(JobId, Millis)>,
    ) {
        if rooms.is_empty() {
            return;
        }
        let until = before.filter(|(earlier, _)| *earlier == job);
        // The missing offers may have been declined a moment ago.
        self.revive |= until.is_none();
        self.gathering = Some(Gathering {
            job,
            role: role.to_owned(),
            until: until.map_or(now + HOLD, |(_, until)| until),
            rooms,
        });
    }

    /// Places the queue on the held offers again, because it or the cluster may have changed.
    pub(super) fn review_gathering(&mut self, now: Millis) {
        let Some(gathering) = &self.gathering else {
            return;
        };
        if gathering.until <= now {
            self.gather_from = Some(now + HOLD);
        }
        let role = gathering.role.clone();
        self.use_offers(now, &role, Vec::new());
    }

    /// Handles an offer that the leader has rescinded.
    pub fn rescind(&mut self, offer: &OfferId) {
        let Some(gathering) = &mut self.gathering else {
            return;
        };
        let rescinded = gathering
            .rooms
            .extract_if(.., |room| room.ids.contains(offer));
        let others = rescinded.flat_map(|room| room.ids).filter(|id| id != offer);
        let others = others.collect();
        self.decline(others);
    }

    /// Forgets the held offers, which have ended with their subscription.
    pub(crate) fn forget_offers(&mut self) {
        self.gathering = None;
    }
}
