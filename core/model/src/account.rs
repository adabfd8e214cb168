//! Who is charged for what all share, and the one rule that divides every shared limit.
//!
//! An owner may grow while it holds at most a multiple of what is still free. The largest owner is
//! therefore refused first, and always leaves space for smaller ones. The rule needs no list of
//! owners, and their sum stays below a ceiling however many there are.

use std::borrow::Cow;

use caprock_proto::mesos::v1::FrameworkInfo;

use crate::team;

/// The owner of agents with their reservations and volumes, of quotas and of weights.
pub const CLUSTER: &str = "(cluster)";
/// The owner of objects that name neither a principal nor a user.
const ANONYMOUS: &str = "(anonymous)";
/// Neither the name of a user nor that of a principal with a password can contain a colon.
const TEAM_PREFIX: &str = "team:";

/// Returns the owner that an object is charged to: its team, and in the default team its
/// principal. Without authentication, only the user that it runs as is known.
pub fn owner<'a>(team: Option<&str>, principal: Option<&'a str>, user: &'a str) -> Cow<'a, str> {
    match (team.and_then(team::stored), principal.unwrap_or_default()) {
        (Some(team), _) => format!("{TEAM_PREFIX}{team}").into(),
        (None, "") if user.is_empty() => ANONYMOUS.into(),
        (None, "") => user.into(),
        (None, principal) => principal.into(),
    }
}

/// Works like [`owner`], but tells the members of a team apart, as in `team:lab:ann`.
pub fn member<'a>(team: Option<&str>, principal: Option<&'a str>, user: &'a str) -> Cow<'a, str> {
    let person = owner(None, principal, user);
    match team.and_then(team::stored) {
        Some(team) => format!("{TEAM_PREFIX}{team}:{person}").into(),
        None => person,
    }
}

/// Returns the team of an [`owner`] or a [`member`], unless that is the default team.
pub fn team_of(owner: &str) -> Option<&str> {
    owner.strip_prefix(TEAM_PREFIX)?.split(':').next()
}

/// Returns the owner of a framework. That of the job runner is the cluster, and its tasks are
/// charged to the owners of their jobs.
pub fn of_framework(info: &FrameworkInfo) -> Cow<'_, str> {
    match team::is_shared(info) {
        true => CLUSTER.into(),
        false => owner(
            team::of_framework(info),
            info.principal.as_deref(),
            &info.user,
        ),
    }
}

/// Returns the owner of the secret with this qualified name, which this principal has set.
pub fn of_secret<'a>(name: &str, principal: &'a str) -> Cow<'a, str> {
    owner(team::split(name).1, Some(principal), "")
}

/// The purpose of a request. Each kind continues after the one before it has been refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    New,
    /// A task of an accepted job. A queue that has filled its share can only shrink by running.
    Accepted,
    /// The replacement of running work, or a quota or a weight, with which the operator reacts.
    Essential,
}

/// One owner's position within a shared limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// What the owner holds.
    pub own: usize,
    /// What all owners hold, including this one.
    pub used: usize,
    /// What a single owner may fill with new work. All together may fill half as much again.
    pub limit: usize,
}

impl Share {
    /// Returns whether the owner may add this much.
    pub fn fits(self, more: usize, work: Work) -> bool {
        // The margin remains for essential work even if many owners have taken all free space.
        let (factor, margin) = match work {
            Work::New => (2, 0),
            Work::Accepted => (4, 0),
            Work::Essential => (32, self.limit / 64),
        };
        let ceiling = self.limit.saturating_add(self.limit.div_ceil(2) + margin);
        let free = ceiling.saturating_sub(self.used.saturating_add(more));
        more == 0 || self.own.saturating_add(more) <= free.saturating_mul(factor)
    }

    /// Returns the position after the owner has added this much.
    #[must_use]
    pub fn plus(self, more: usize) -> Self {
        Self {
            own: self.own + more,
            used: self.used + more,
            limit: self.limit,
        }
    }
}

/// Returns whether something of `size` bytes can count as the replacement of `vacated` bytes. It
/// may be a quarter larger, because IDs, ports and arguments differ between attempts.
pub fn replaces(size: usize, vacated: usize) -> bool {
    size <= vacated.saturating_add(vacated / 4)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT: usize = 9_000;

    fn fill(own: usize, others: usize, work: Work) -> usize {
        let share = Share {
            own: 0,
            used: others,
            limit: LIMIT,
        };
        let is_full = |own: &usize| !share.plus(*own).fits(1, work);
        (own..2 * LIMIT).find(is_full).unwrap()
    }

    #[test]
    fn owner_is_the_team_and_else_the_principal_or_the_user() {
        assert_eq!(owner(Some("shop"), Some("ann"), "www"), "team:shop");
        assert_eq!(owner(Some("default"), Some("ann"), "www"), "ann");
        assert_eq!(owner(None, None, "www"), "www");
        assert_eq!(of_secret("key@shop", "ann"), "team:shop");
        assert_eq!(of_secret("key", ""), ANONYMOUS);
        assert_eq!(
            [team_of("team:shop"), team_of("shop")],
            [Some("shop"), None]
        );
    }

    #[test]
    fn single_owner_gets_the_limit_and_each_further_one_a_third_of_the_one_before() {
        assert_eq!(fill(0, 0, Work::New), LIMIT);
        assert_eq!(fill(0, 0, Work::Accepted), LIMIT * 6 / 5);
        assert_eq!(fill(0, LIMIT, Work::New), LIMIT / 3);
        assert_eq!(fill(0, LIMIT + LIMIT / 3, Work::New), LIMIT / 9);
    }

    #[test]
    fn owner_that_takes_all_it_can_leaves_space_for_new_work_of_others() {
        let taken = fill(0, 0, Work::Essential);
        assert!(fill(0, taken, Work::New) > LIMIT / 60);
    }

    #[test]
    fn running_work_is_replaced_when_others_have_filled_their_shares() {
        let first = fill(0, 0, Work::Accepted);
        let second = fill(0, first, Work::Accepted);
        assert!(fill(first, second, Work::Essential) > first);
        let small = LIMIT * 2 / 5;
        assert!(fill(small, LIMIT * 3 / 2 - small, Work::Essential) > small);
    }

    proptest! {
        #[test]
        fn any_number_of_owners_stays_below_the_ceiling(
            requests in prop::collection::vec((0..50_usize, 1..LIMIT / 8, 0..3_usize), 0..500),
        ) {
            let mut held = [0; 50];
            for (owner, more, work) in requests {
                let share = Share { own: held[owner], used: held.iter().sum(), limit: LIMIT };
                if share.fits(more, [Work::New, Work::Accepted, Work::Essential][work]) {
                    held[owner] += more;
                }
            }
            prop_assert!(held.iter().sum::<usize>() <= LIMIT * 3 / 2 + LIMIT / 64);
        }
    }
}
