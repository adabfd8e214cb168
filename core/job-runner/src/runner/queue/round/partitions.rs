//! The usable agents that match a set of constraints. A round finds them once for each set.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use caprock_jobs::spec::constraint::{self, Constraints};

use super::effort::Effort;
use crate::cluster::{Host, Hosts};
use crate::faults::{self, Fault};

/// The positions of the agents with each value of one attribute.
type Values<'a> = BTreeMap<Cow<'a, str>, Vec<usize>>;

pub(super) struct Partitions<'a> {
    hosts: &'a Hosts,
    effort: Effort,
    usable: OnceCell<Vec<Host<'a>>>,
    attributes: RefCell<BTreeMap<String, Values<'a>>>,
    known: RefCell<BTreeMap<&'a [String], Rc<[usize]>>>,
}

impl<'a> Partitions<'a> {
    pub fn new(hosts: &'a Hosts, effort: Effort) -> Self {
        Self {
            hosts,
            effort,
            usable: OnceCell::new(),
            attributes: RefCell::default(),
            known: RefCell::default(),
        }
    }

    pub fn usable(&self) -> &[Host<'a>] {
        self.usable.get_or_init(|| {
            self.effort.add_each(self.hosts.supply.agents.size(), 10);
            self.hosts.iter().filter(|it| it.is_usable()).collect()
        })
    }

    /// Returns the positions of the matching agents among the usable ones, in order.
    pub fn positions(&self, constraints: &'a [String]) -> Rc<[usize]> {
        let mut known = self.known.borrow_mut();
        let find = || self.find(constraints);
        Rc::clone(known.entry(constraints).or_insert_with(find))
    }

    pub fn hosts(&self, constraints: &'a [String]) -> impl Iterator<Item = Host<'a>> {
        let (positions, usable) = (self.positions(constraints), self.usable());
        (0..positions.len()).map(move |at| usable[positions[at]])
    }

    fn find(&self, texts: &[String]) -> Rc<[usize]> {
        let (constraints, usable) = (Constraints::of(texts), self.usable());
        if texts.is_empty() || faults::is(Fault::IgnoreConstraints) {
            return (0..usable.len()).collect();
        }
        let mut positions = match constraints.required() {
            Some((name, values)) => self.with_any(name, &values),
            None => (0..usable.len()).collect(),
        };
        self.effort.add_each(positions.len(), 5);
        positions.retain(|at| constraints.matches(&usable[*at].stock.info));
        positions.into()
    }

    fn with_any(&self, name: &str, values: &[String]) -> Vec<usize> {
        let mut attributes = self.attributes.borrow_mut();
        let index = attributes.entry(name.to_owned()).or_insert_with(|| {
            self.effort.add_each(self.usable().len(), 3);
            let mut index = Values::new();
            for (at, host) in self.usable().iter().enumerate() {
                for value in constraint::values(&host.stock.info, name) {
                    index.entry(value).or_default().push(at);
                }
            }
            index
        });
        let each = values.iter().filter_map(|it| index.get(it.as_str()));
        let mut positions: Vec<usize> = each.flatten().copied().collect();
        positions.sort_unstable();
        positions.dedup();
        positions
    }
}
