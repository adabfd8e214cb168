//! The resources of one agent that a job can claim, in their regular and their revocable form.

use caprock_model::lending::{Lending, as_revocable, is_lendable, lendable};
use caprock_model::{Amount, Name, Quantities, Resource, Resources, Scalar};

/// Who holds resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The tasks of jobs.
    Jobs,
    /// An offer to a framework.
    Offer,
}

/// What is neither used nor offered on an agent. All resources are in unallocated form.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vacancy {
    /// The regular resources, including those that are lent.
    pub unused: Resources,
    pub lending: Lending,
    /// The revocable amounts that are used or offered.
    pub borrowed: Quantities,
    /// The part of `borrowed` that jobs use.
    pub borrowed_by_jobs: Quantities,
}

impl Vacancy {
    /// Removes resources that someone now holds.
    pub fn take(&mut self, resources: &Resources, holder: Holder) {
        self.unused = self.unused.left_by(resources);
        let borrowed = resources.revocable().quantities();
        self.borrowed += &borrowed;
        if holder == Holder::Jobs {
            self.borrowed_by_jobs += &borrowed;
        }
    }

    /// Adds resources that someone has held.
    pub fn give(&mut self, resources: &Resources, holder: Holder) {
        self.unused += resources.filter(|it| !it.is_revocable() && !it.is_shared());
        let borrowed = resources.revocable().quantities();
        self.borrowed -= &borrowed;
        if holder == Holder::Jobs {
            self.borrowed_by_jobs -= &borrowed;
        }
    }

    /// Returns the regular resources that a job can claim in a role. They exclude unreserved ones
    /// that other jobs have borrowed, because the job runner chooses those victims itself.
    pub fn regular(&self, role: &str) -> Resources {
        let available = self.unused.available_to(role);
        if !self.lending.lends_idle || self.borrowed_by_jobs.is_empty() {
            return available;
        }
        let left = self.lent() - &self.borrowed_by_jobs;
        cap_unreserved(&available, |name| Some(left.of(name)))
    }

    /// Returns the revocable amounts that can be claimed.
    pub fn revocable(&self) -> Quantities {
        self.lent() - &self.borrowed
    }

    fn lent(&self) -> Quantities {
        match self.lending.lends_idle {
            true => lendable(&self.unused) + &self.lending.oversubscribed,
            false => self.lending.oversubscribed.clone(),
        }
    }

    /// Returns the part of a claim that is not vacant.
    pub fn lacks(&self, role: &str, claimed: &Resources) -> Resources {
        let regular = claimed.non_revocable();
        let missing = &regular - &self.regular(role);
        if regular.len() == claimed.len() {
            return missing;
        }
        let mut rest = self.clone();
        rest.take(&regular, Holder::Jobs);
        missing + &as_revocable(&(claimed.revocable().quantities() - &rest.revocable()))
    }
}

/// Reduces the plain unreserved amounts to a limit for each name. `None` is no limit.
pub fn cap_unreserved(resources: &Resources, limit: impl Fn(&Name) -> Option<Scalar>) -> Resources {
    let cap = |entry: &Resource| match entry.scalar().zip(limit(entry.name())) {
        Some((amount, most)) if is_lendable(entry) && entry.is_unreserved() => {
            entry.with_amount(Amount::Scalar(amount.min(most)))
        }
        _ => entry.clone(),
    };
    resources.iter().map(cap).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(text: &str) -> Resources {
        Resources::parse(text, "*").unwrap()
    }

    fn revocable(text: &str) -> Resources {
        as_revocable(&Quantities::parse(text).unwrap())
    }

    fn lending(unused: &str) -> Vacancy {
        Vacancy {
            unused: resources(unused),
            lending: Lending {
                lends_idle: true,
                ..Lending::default()
            },
            ..Vacancy::default()
        }
    }

    #[test]
    fn job_displaces_the_borrowers_of_frameworks_but_not_those_of_jobs() {
        for (holder, regular) in [(Holder::Offer, "cpus:4"), (Holder::Jobs, "cpus:1")] {
            let mut vacancy = lending("cpus:4");
            vacancy.take(&revocable("cpus:3"), holder);
            assert_eq!(vacancy.regular("a"), resources(regular));
            assert_eq!(vacancy.revocable(), Quantities::parse("cpus:1").unwrap());
            vacancy.give(&revocable("cpus:3"), holder);
            assert_eq!(vacancy, lending("cpus:4"));
        }
    }

    #[test]
    fn owner_of_a_reservation_can_claim_it_while_it_is_lent() {
        let mut vacancy = lending("cpus(a):4");
        vacancy.take(&revocable("cpus:4"), Holder::Jobs);
        assert_eq!(vacancy.regular("a"), resources("cpus(a):4"));
        assert!(vacancy.regular("b").is_empty());
    }

    #[test]
    fn idle_resources_cannot_be_claimed_in_both_forms() {
        let claimed = resources("cpus:3") + &revocable("cpus:3");
        assert_eq!(lending("cpus:4").lacks("a", &claimed), revocable("cpus:2"));
    }
}
