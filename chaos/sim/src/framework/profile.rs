//! A scheduler's profile: how often it takes each action.

use crate::rng::Rng;

/// An action of a scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    UseOffers,
    Decline,
    Hoard,
    Suppress,
    Revive,
    Kill,
    ReconcileAll,
    ReconcileOne,
    Update,
    Teardown,
    HangUp,
    /// A second subscription while the stream is still open.
    FailOver,
    StayAway,
    Misbehave,
    ShutExecutorDown,
}

/// The weight of each action.
#[derive(Debug, Clone)]
pub struct Profile {
    weights: Vec<(Action, u64)>,
    total: u64,
    /// The percentage of updates that are acknowledged immediately. The rest are acknowledged when
    /// resent.
    pub acknowledges: u64,
}

impl Profile {
    /// Returns the profile of a scheduler that launches tasks and never ends its stream.
    pub fn steady() -> Self {
        Self {
            weights: vec![(Action::UseOffers, 9), (Action::Revive, 1)],
            total: 10,
            acknowledges: 100,
        }
    }

    pub fn draw(rng: &mut Rng) -> Self {
        let kinds: [&[(Action, u64)]; 5] = [
            // This scheduler mixes all actions.
            &[
                (Action::UseOffers, 200),
                (Action::Decline, 30),
                (Action::Hoard, 20),
                (Action::Suppress, 10),
                (Action::Revive, 30),
                (Action::Kill, 40),
                (Action::ReconcileAll, 10),
                (Action::ReconcileOne, 10),
                (Action::Update, 10),
                (Action::Teardown, 2),
                (Action::HangUp, 3),
                (Action::FailOver, 3),
                (Action::StayAway, 2),
                (Action::Misbehave, 8),
                (Action::ShutExecutorDown, 4),
            ],
            // This scheduler launches whatever fits, and kills tasks.
            &[
                (Action::UseOffers, 300),
                (Action::Kill, 60),
                (Action::Revive, 20),
            ],
            // This scheduler hoards its offers.
            &[
                (Action::Hoard, 300),
                (Action::UseOffers, 20),
                (Action::HangUp, 4),
            ],
            // This scheduler changes its settings often.
            &[
                (Action::Decline, 200),
                (Action::Revive, 40),
                (Action::Suppress, 40),
                (Action::UseOffers, 60),
                (Action::ReconcileAll, 20),
            ],
            // This scheduler disconnects often and makes invalid calls.
            &[
                (Action::UseOffers, 150),
                (Action::Misbehave, 60),
                (Action::HangUp, 20),
                (Action::FailOver, 20),
                (Action::StayAway, 15),
                (Action::Teardown, 8),
                (Action::Kill, 30),
                (Action::Revive, 20),
            ],
        ];
        let at = if rng.chance(50) {
            0
        } else {
            rng.index(kinds.len())
        };
        let weights = kinds[at].to_vec();
        let total = weights.iter().map(|(_, weight)| weight).sum();
        Self {
            weights,
            total,
            acknowledges: *rng.pick(&[100, 95, 70]).unwrap_or(&95),
        }
    }

    /// Picks the next action, or none in a third of the cases.
    pub fn choose(&self, rng: &mut Rng) -> Option<Action> {
        let mut at = rng.below(self.total + self.total / 2);
        for (action, weight) in &self.weights {
            if at < *weight {
                return Some(*action);
            }
            at -= weight;
        }
        None
    }
}
