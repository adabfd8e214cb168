//! The limit on the number of secrets. The quota of the state bounds their size.

use std::borrow::Cow;
use std::collections::BTreeMap;

use caprock_model::Invalid;
use caprock_model::account::{self, Share, Work};

/// The limit that all owners share.
const SECRETS_MAX: usize = 1_000;
/// Each team has this many besides. Only an administrator can add teams.
const SECRETS_OF_TEAM: usize = 100;

/// Checks that an owner may have another secret. `existing` has the owner of each secret.
pub(super) fn admit<'a>(
    owner: &str,
    existing: impl Iterator<Item = Cow<'a, str>>,
) -> Result<(), Invalid> {
    let mut counts = BTreeMap::<_, usize>::new();
    for owner in existing {
        *counts.entry(owner).or_default() += 1;
    }
    let shared = |owner: &str, count: usize| {
        count.saturating_sub(account::team_of(owner).map_or(0, |_| SECRETS_OF_TEAM))
    };
    let count = counts.get(owner).copied().unwrap_or_default();
    let share = Share {
        own: shared(owner, count),
        used: counts.iter().map(|(it, count)| shared(it, *count)).sum(),
        limit: SECRETS_MAX,
    };
    match share.fits(shared(owner, count + 1) - share.own, Work::New) {
        true => Ok(()),
        false => Err(Invalid(format!(
            "The owner '{owner}' has {count} secrets, which fills its share of the limit of \
             {SECRETS_MAX}: delete one"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    #[test]
    fn each_team_has_a_hundred_secrets_besides_the_shared_limit() {
        for (owner, others, maximum) in [
            ("team:a", 0, 1_100),
            ("team:a", 1_500, 100),
            ("ann", 0, 1_000),
        ] {
            let fits = |own| {
                let teams = (0..9_990).map(|n| Cow::from(format!("team:{}", n / 10)));
                let rest = repeat_n(owner, own).chain(repeat_n("ben", others));
                admit(owner, teams.chain(rest.map(Cow::from))).is_ok()
            };
            assert!(fits(maximum - 1) && !fits(maximum), "{owner} {others}");
        }
    }
}
