//! What a master or an agent reports about its epoch, and the text form in which it does so.

use std::fmt;
use std::str::FromStr;

use super::Origin;

/// Whether a process has a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// It has a leader that serves.
    Led,
    /// It had such a leader a few seconds ago, so an ordinary election may be in progress.
    Electing,
    /// It has just started, or has been without a serving leader for longer than that.
    #[default]
    Down,
}

/// What a master or an agent reports about its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The epoch of a master, or the newest one that an agent has accepted.
    pub epoch: u64,
    pub activity: Activity,
    /// Whether a leader of this epoch has ever served. It is false between a recovery and its
    /// first start.
    pub has_served: bool,
    /// Whether this master was recovered or restored, and has never had an agent since.
    pub is_unfollowed: bool,
    /// Whether an operator has decided that this epoch replaces older ones even if they work.
    pub takes_over: bool,
    /// Where the epoch began, if this master started it as its only member.
    pub origin: Option<Origin>,
}

impl Claim {
    /// Returns the claim of a process that knows only its epoch and whether it has a leader: an
    /// agent, or a master of an older release.
    pub fn plain(epoch: u64, is_led: bool) -> Self {
        Self {
            epoch,
            activity: if is_led {
                Activity::Led
            } else {
                Activity::Down
            },
            has_served: true,
            is_unfollowed: false,
            takes_over: false,
            origin: None,
        }
    }

    /// Returns the value of the header `Caprock-Epoch`, such as `CLUSTER/7 led`.
    pub fn to_header(self, cluster_id: &str) -> String {
        format!("{cluster_id}/{self}")
    }

    /// Splits the value of that header into the cluster ID and the claim.
    ///
    /// # Errors
    /// Fails if either is missing.
    pub fn from_header(text: &str) -> Result<(&str, Self), BadClaim> {
        let (cluster_id, claim) = text.trim().rsplit_once('/').ok_or(BadClaim)?;
        Ok((cluster_id, claim.parse()?))
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.epoch)?;
        let words = [
            (self.activity == Activity::Led, "led"),
            (self.activity == Activity::Electing, "electing"),
            (!self.has_served, "new"),
            (self.takes_over, "takes-over"),
            (self.is_unfollowed, "unfollowed"),
        ];
        let mut present = words.iter().filter(|(is_present, _)| *is_present);
        present.try_for_each(|(_, word)| write!(f, " {word}"))?;
        self.origin.map_or(Ok(()), |it| write!(f, " from={it}"))
    }
}

/// The text is not a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid epoch: expected CLUSTER/NUMBER")]
pub struct BadClaim;

impl FromStr for Claim {
    type Err = BadClaim;

    /// Ignores unknown words, so that later versions can add some.
    fn from_str(text: &str) -> Result<Self, BadClaim> {
        let mut words = text.split(' ');
        let epoch = words.next().and_then(|it| it.parse().ok());
        let mut claim = Self::plain(epoch.ok_or(BadClaim)?, false);
        for word in words {
            match word {
                "led" => claim.activity = Activity::Led,
                "electing" => claim.activity = Activity::Electing,
                "new" => claim.has_served = false,
                "takes-over" => claim.takes_over = true,
                "unfollowed" => claim.is_unfollowed = true,
                _ => {
                    if let Some(origin) = word.strip_prefix("from=") {
                        claim.origin = origin.parse().ok();
                    }
                }
            }
        }
        Ok(claim)
    }
}
