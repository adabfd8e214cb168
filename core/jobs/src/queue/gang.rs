//! Places all tasks of a gang or none. The tasks are identical, so counting how many fit on each
//! node decides that before any of them is placed.

use caprock_model::{Millis, Quantities};

use super::{Item, Node, Placement, QuotaFit, choose};

/// What happens to a gang in one round of offers.
pub(super) enum Verdict {
    /// It starts on these nodes, one for each task.
    Starts(Vec<usize>),
    /// The unused resources of these nodes suffice, but not all of them are offered.
    Gathers(Vec<usize>),
    /// It fits when the batch tasks on these nodes have finished. The list is empty if holding back
    /// other runs would not help.
    Awaits(Vec<usize>),
}

pub(super) fn place(
    item: &Item,
    now: Millis,
    nodes: &mut [Node],
    mut usable: Vec<usize>,
    placement: &mut impl Placement,
) -> Verdict {
    let may_start = placement.make_room(item, usable.iter().copied(), nodes);
    usable.retain(|node| placement.allows(item, *node));
    // This returns the nodes that have room for a task, if together they have room for all.
    let enough = |resources: fn(&Node) -> Quantities| {
        let slots = usable
            .iter()
            .map(|at| (*at, item.slots(&resources(&nodes[*at]))));
        let (useful, slots): (Vec<_>, Vec<_>) = slots.filter(|(_, slots)| *slots > 0).unzip();
        (slots.iter().sum::<usize>() >= item.gang).then_some(useful)
    };
    let quota = placement.quota(item);
    if may_start && quota == QuotaFit::Now {
        if let Some(offered) = enough(|node| node.free.clone()) {
            return Verdict::Starts(place_tasks(item, now, nodes, &offered, placement));
        }
        match enough(|node| node.free.clone() + &node.withheld) {
            Some(unused) if placement.may_gather() => return Verdict::Gathers(unused),
            Some(_) => return Verdict::Awaits(Vec::new()),
            None => {}
        }
    }
    let awaited = enough(|node| node.attainable.clone()).filter(|_| quota != QuotaFit::Never);
    Verdict::Awaits(awaited.unwrap_or_default())
}

fn place_tasks(
    item: &Item,
    now: Millis,
    nodes: &mut [Node],
    offered: &[usize],
    placement: &mut impl Placement,
) -> Vec<usize> {
    let mut task = Item {
        gang: 0,
        ..item.clone()
    };
    let mut chosen = Vec::new();
    for index in (0..).take(item.gang) {
        task.index = index;
        let fitting = offered.iter().copied();
        let fitting =
            fitting.filter(|at| nodes[*at].has_room(&task) && placement.allows(&task, *at));
        let Some((_, node)) = choose(&task, nodes, fitting, placement) else {
            return Vec::new();
        };
        nodes[node].place(&task, now);
        placement.placed(&task, node);
        chosen.push(node);
    }
    chosen
}
