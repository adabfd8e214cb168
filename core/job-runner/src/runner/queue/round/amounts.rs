//! The resources that jobs can ask for, as a small vector. The backfill plan subtracts what is
//! booked from what will be free, so unlike [`Quantities`] these amounts may be negative.

use std::ops::{Add, AddAssign, Neg, Sub, SubAssign};

use caprock_jobs::spec::Spec;
use caprock_model::{Name, Quantities, Resource, Scalar};

const NAMES: [&str; 5] = ["cpus", "mem", "disk", "gpus", "ports"];
/// The amount of a resource that nothing restricts.
pub(super) const UNLIMITED: i64 = i64::MAX / 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Amounts([i64; 5]);

impl Amounts {
    /// Creates amounts from the thousandths of each resource.
    pub fn by_name(amount: impl FnMut(&'static str) -> i64) -> Self {
        Self(NAMES.map(amount))
    }

    pub fn of(quantities: &Quantities) -> Self {
        Self::by_name(|name| quantities.get(name).0)
    }

    /// Returns a mask of the resources of which a task takes all that its agent has.
    pub fn whole(spec: &Spec) -> Self {
        Self::by_name(|name| spec.whole_resources().any(|it| it == name).into())
    }

    pub fn sum<'r>(entries: impl IntoIterator<Item = &'r Resource>) -> Self {
        let mut sum = Self::default();
        for entry in entries {
            if let Some(at) = NAMES.iter().position(|it| *it == entry.name().as_str()) {
                sum.0[at] = sum.0[at].saturating_add(entry.amount().count().0);
            }
        }
        sum
    }

    pub fn quantities(self) -> Quantities {
        let each = NAMES.into_iter().zip(self.0).filter(|(_, it)| *it > 0);
        each.map(|(name, it)| (name.into(), Scalar(it))).collect()
    }

    pub fn zip(self, other: Self, combine: impl Fn(i64, i64) -> i64) -> Self {
        Self(std::array::from_fn(|at| combine(self.0[at], other.0[at])))
    }

    pub fn times(self, count: usize) -> Self {
        Self(self.0.map(|amount| amount.saturating_mul(count as i64)))
    }

    /// Returns the amounts with zero in place of the negative ones.
    pub fn positive(self) -> Self {
        Self(self.0.map(|amount| amount.max(0)))
    }

    /// Returns the amounts of the resources that `mask` has.
    pub fn among(self, mask: Self) -> Self {
        self.zip(mask, |amount, mask| if mask > 0 { amount } else { 0 })
    }

    pub fn is_zero(self) -> bool {
        self == Self::default()
    }

    /// Returns how many tasks with this demand fit. Resources that they do not need do not matter.
    pub fn slots(self, demand: Self) -> usize {
        let needed = self.0.into_iter().zip(demand.0).filter(|(_, it)| *it > 0);
        let times = needed.map(|(amount, needed)| amount.max(0) / needed).min();
        times.map_or(usize::MAX, |times| times as usize)
    }

    pub fn covers(self, demand: Self) -> bool {
        (0..NAMES.len()).all(|at| demand.0[at] <= self.0[at].max(0))
    }

    /// Returns the greatest common divisor for each resource.
    pub fn gcd(self, other: Self) -> Self {
        self.zip(other, |mut one, mut other| {
            while other != 0 {
                (one, other) = (other, one % other);
            }
            one
        })
    }

    /// Returns what tasks have to leave of these amounts if their sizes are multiples of `grain`.
    pub fn remainder(self, grain: Self) -> Self {
        (self.positive()).zip(grain, |amount, grain| {
            amount.checked_rem(grain).unwrap_or(amount)
        })
    }

    /// Returns an upper bound of what any number of tasks of these sizes use of these amounts.
    pub fn most_used_by(self, sizes: &[Self]) -> Self {
        let each = sizes.iter().map(|size| size.times(self.slots(*size)));
        let mut most = each.fold(Self::default(), Add::add);
        // A resource that all of them need runs out first, which bounds each of the others.
        for scarce in (0..NAMES.len()).filter(|at| sizes.iter().all(|it| it.0[*at] > 0)) {
            let filled = sizes.iter().map(|size| {
                let tasks = self.0[scarce] as f64 / size.0[scarce] as f64;
                Self(size.0.map(|amount| (amount as f64 * tasks).round() as i64))
            });
            let bound = filled.fold(Self::default(), |most, it| most.zip(it, i64::max));
            most = most.zip(bound, i64::min);
        }
        let grain = sizes.iter().copied().fold(Self::default(), Self::gcd);
        let most = most.zip(self, i64::min).positive();
        most - most.remainder(grain)
    }

    /// Returns the resources that do not cover a demand, each with its amount here.
    pub fn short_of(self, demand: Self) -> impl Iterator<Item = (Name, Scalar)> {
        let short = (0..NAMES.len()).filter(move |at| demand.0[*at] > self.0[*at].max(0));
        short.map(move |at| (NAMES[at].into(), Scalar(self.0[at].max(0))))
    }
}

impl Add for Amounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, i64::saturating_add)
    }
}

impl Sub for Amounts {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, i64::saturating_sub)
    }
}

impl Neg for Amounts {
    type Output = Self;

    fn neg(self) -> Self {
        Self::default() - self
    }
}

impl AddAssign for Amounts {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Amounts {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}
