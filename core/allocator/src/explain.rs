//! Explains one framework's allocation in one role by recording its turns during a cycle. To
//! explain a hypothetical change, pass a modified request.

use std::collections::BTreeMap;

use caprock_model::{AgentId, FrameworkId, Quantities, Resources, Role, Scalar};

use crate::allocation::{Reason, Tally};
use crate::cycle::Cycle;
use crate::from_scratch::FromScratch;
use crate::request::{Request, Surroundings};
use crate::restrictions::Restrictions;

/// The result of a framework's turn on an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The framework was granted these resources.
    Granted(Resources),
    /// The framework was granted nothing, for this reason.
    Refused(Reason),
}

/// The explanation of a framework's allocation.
#[derive(Debug, Clone)]
pub struct Explanation {
    /// Its dominant share in the role before the cycle. Smaller shares come first.
    pub share: f64,
    /// The share of the role and its subroles, divided by its weight.
    pub role_share: f64,
    /// The quota consumption of the framework's top-level role.
    pub consumed: Quantities,
    /// The unmet part of that role's guarantees.
    pub missing: Quantities,
    /// That role's remaining capacity below its limits. Omitted resources are unlimited.
    pub below_limits: BTreeMap<caprock_model::Name, Scalar>,
    /// A summary of the framework's turns.
    pub tally: Tally,
    /// The result for each agent that had free resources.
    pub agents: BTreeMap<AgentId, Verdict>,
}

/// Runs a cycle and explains the result for one framework in one role. Returns `None` if the
/// framework wants no offers for that role.
pub fn explain(
    request: &Request<'_>,
    surroundings: &Surroundings,
    restrictions: &dyn Restrictions,
    role: &Role,
    framework: &FrameworkId,
) -> Option<Explanation> {
    let mut scratch = FromScratch::new(request, surroundings);
    let book = &scratch.book;
    let number = book.find(role)?;
    let state = &book.roles[number as usize];
    let client = state.clients.find(framework)?;
    let mut explanation = Explanation {
        share: state.clients.share(client),
        role_share: book.tree.share(state.leaf),
        consumed: Quantities::new(),
        missing: Quantities::new(),
        below_limits: BTreeMap::new(),
        tally: Tally::default(),
        agents: BTreeMap::new(),
    };
    for (at, name) in book.dimensions.names().iter().enumerate() {
        let (consumed, missing, below) = book.quotas.balance(state.top, at);
        explanation.consumed.put(name.clone(), Scalar(consumed));
        explanation.missing.put(name.clone(), Scalar(missing));
        if let Some(below) = below {
            explanation.below_limits.insert(name.clone(), Scalar(below));
        }
    }
    let mut watch = Watch {
        role: number,
        client,
        noted: BTreeMap::new(),
    };
    let candidates = &scratch.candidates;
    let options = request.options;
    let (book, seed) = (&mut scratch.book, options.seed);
    let mut cycle = Cycle::new(book, options, seed, restrictions, candidates);
    cycle.watch(&mut watch);
    cycle.run();
    explanation.tally = scratch.book.tally(role, framework)?;
    for (at, agent) in request.agents.iter().enumerate() {
        if !agent.available.is_empty() {
            let unseen = Verdict::Refused(Reason::NothingLeft);
            let verdict = watch.noted.remove(&at).unwrap_or(unseen);
            explanation.agents.insert(agent.id.clone(), verdict);
        }
    }
    Some(explanation)
}

/// A record of one framework's turns.
#[derive(Debug)]
pub(crate) struct Watch {
    role: u32,
    client: u32,
    /// The verdict for each candidate.
    noted: BTreeMap<usize, Verdict>,
}

impl Watch {
    pub(crate) fn is_about(&self, role: u32, client: u32) -> bool {
        self.role == role && self.client == client
    }

    pub(crate) fn is_about_role(&self, role: u32) -> bool {
        self.role == role
    }

    pub(crate) fn note(&mut self, candidate: usize, verdict: Verdict) {
        match (self.noted.get_mut(&candidate), verdict) {
            (Some(Verdict::Granted(before)), Verdict::Granted(more)) => *before += &more,
            (Some(Verdict::Granted(_)), Verdict::Refused(_)) => {}
            (_, verdict) => drop(self.noted.insert(candidate, verdict)),
        }
    }
}
