//! Lists the ways to cut the links between a few voters in both directions.

use std::collections::BTreeSet;

/// The cut links between the *places* `0..nodes`. The leader has place 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    /// The number of voters.
    pub nodes: usize,
    /// Each link has its lower place first.
    links: BTreeSet<(usize, usize)>,
}

impl Pattern {
    /// All patterns, except those that differ from another one only in the names of the followers.
    #[must_use]
    pub fn all(nodes: usize) -> Vec<Pattern> {
        let links = (0..nodes).flat_map(|high| (0..high).map(move |low| (low, high))).collect();
        let (patterns, orders) =
            (subsets(links).map(|links| Pattern { nodes, links }), orders(nodes));
        patterns.filter(|it| orders.iter().all(|order| *it <= it.renamed(order))).collect()
    }

    /// The pattern that cuts these links, each named with its lower place first.
    #[must_use]
    pub fn of(nodes: usize, links: &[(usize, usize)]) -> Pattern {
        Pattern { nodes, links: links.iter().copied().collect() }
    }

    /// The pattern that separates the first `group` places, which include the leader's, from the others.
    #[must_use]
    pub fn split(nodes: usize, group: usize) -> Pattern {
        let links = (0..group).flat_map(|low| (group..nodes).map(move |high| (low, high)));
        Pattern { nodes, links: links.collect() }
    }

    /// Whether some majority of the voters all reach each other.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        subsets((0..self.nodes).collect()).any(|group| {
            let is_inside =
                |(low, high): &(usize, usize)| group.contains(low) && group.contains(high);
            group.len() > self.nodes / 2 && !self.links.iter().any(is_inside)
        })
    }

    /// Both directions of each cut link.
    pub(crate) fn cuts(&self) -> impl Iterator<Item = (usize, usize)> {
        self.links.iter().flat_map(|(low, high)| [(*low, *high), (*high, *low)])
    }

    fn renamed(&self, order: &[usize]) -> Pattern {
        let cuts = self.cuts().map(|(from, to)| (order[from], order[to]));
        Pattern { nodes: self.nodes, links: cuts.filter(|(from, to)| from < to).collect() }
    }
}

fn subsets<T: Copy + Ord>(items: Vec<T>) -> impl Iterator<Item = BTreeSet<T>> {
    (0..1_u32 << items.len()).map(move |bits| {
        (0..items.len()).filter(|at| bits >> at & 1 == 1).map(|at| items[at]).collect()
    })
}

/// All orders of the places that begin with the leader's.
fn orders(nodes: usize) -> Vec<Vec<usize>> {
    (1..nodes).fold(vec![vec![0]], |orders, place| {
        let longer = |order: Vec<usize>| {
            (1..=place).map(move |at| [&order[..at], &[place], &order[at..]].concat())
        };
        orders.into_iter().flat_map(longer).collect()
    })
}
