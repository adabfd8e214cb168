//! Stateless allocation: one cycle on a full view of the cluster.

use caprock_model::Resources;

use crate::allocation::Allocation;
use crate::book::Book;
use crate::cycle::{Candidate, Cycle};
use crate::request::{Request, Surroundings};
use crate::restrictions::Restrictions;
use crate::shares::Dimensions;

/// Runs one cycle. Equal requests, and equal restrictions, give equal allocations.
pub fn allocate(request: &Request<'_>, restrictions: &dyn Restrictions) -> Allocation {
    allocate_within(request, &Surroundings::default(), restrictions)
}

/// Runs one cycle over some of the agents of a cluster.
pub fn allocate_within(
    request: &Request<'_>,
    surroundings: &Surroundings,
    restrictions: &dyn Restrictions,
) -> Allocation {
    let mut scratch = FromScratch::new(request, surroundings);
    let candidates = &scratch.candidates;
    let options = request.options;
    let (book, seed) = (&mut scratch.book, options.seed);
    let outcome = Cycle::new(book, options, seed, restrictions, candidates).run();
    Allocation {
        grants: outcome.grants,
        tallies: scratch.book.tallies(),
        agents: scratch.book.agents,
    }
}

/// A request, ready for a cycle.
pub(crate) struct FromScratch<'a> {
    pub(crate) book: Book,
    pub(crate) candidates: Vec<Candidate<'a>>,
}

impl<'a> FromScratch<'a> {
    pub(crate) fn new(request: &Request<'a>, surroundings: &'a Surroundings) -> Self {
        let options = request.options;
        let mut book = Book::new(options);
        book.dimensions
            .set_totals(request.total, &options.excluded_from_shares);
        for (role, demand) in request.roles {
            book.set_role(role, demand);
        }
        if book.quotas.has_guarantees() {
            let mut free = book.dimensions.vector(&surroundings.free_elsewhere);
            for agent in request.agents {
                add_charged(&mut book.dimensions, &mut free, &agent.available);
            }
            book.quotas.change_free(&free);
        }
        let candidate = |supply| Candidate {
            supply,
            capacity: surroundings.capacities.get(&supply.id),
        };
        Self {
            book,
            candidates: request.agents.iter().map(candidate).collect(),
        }
    }
}

/// Adds the resources that count towards guarantees.
pub(crate) fn add_charged(dimensions: &mut Dimensions, vector: &mut Vec<i64>, all: &Resources) {
    for entry in all.iter().filter(|entry| entry.counts_against_quota()) {
        dimensions.add_entry(vector, entry);
    }
}
