//! Plans the fewest moves that even out the machines. A pure function.
//!
//! # Model
//!
//! Machines are *even* if no chain of moves leads from a machine to one with at least two fewer sources. That holds
//! exactly if the sum of the squared loads is least (Harvey, Ladner, Lovász and Tamir, "Semi-matchings for bipartite
//! graphs and load balancing"). So the plan is a flow of minimum cost, first by that sum, and then by the number of moves.
//!
//! The planner shifts one source's worth of load at a time, along the best chain. The *cost* of a link is its effect on
//! the number of moves: 1 if a source leaves its machine, 0 if its planned move changes, and -1 if that move is dropped.
//!
//! Invariant: no other plan reaches the current loads with fewer moves. So no cycle of links has a negative cost.
//!
//! Chains are searched among machines, and never among sources. So for a given set of machines, the time is linear in
//! sources and standbys.

use std::collections::{BTreeMap, VecDeque};

/// A change source, by the names of its machines.
#[derive(Debug, Clone)]
pub(super) struct Source<'a> {
    /// Where it is; `None` if it must leave.
    pub(super) machine: Option<&'a str>,
    /// Where it may go.
    pub(super) standbys: Vec<&'a str>,
}

/// A plan in the making. Machines and sources are indexes.
#[derive(Default)]
struct Planner {
    sources: Vec<Placed>,
    loads: Vec<i64>,
    /// From each machine to each other one.
    links: Vec<BTreeMap<usize, Link>>,
}

struct Placed {
    home: Option<usize>,
    /// The machines that can have it, including its home.
    options: Vec<usize>,
    planned: usize,
}

/// The sources that can go from one machine to another, by cost from -1 to 1. A source that has left the first machine
/// stays in its stack until it is on top.
#[derive(Default)]
struct Link([Vec<usize>; 3]);

/// The best chain that ends at a machine.
#[derive(Clone, Copy)]
struct Chain {
    /// The negated load of its first machine, and its cost. Less is better.
    rank: (i64, i64),
    /// The machine before the last one, and the source that goes from there.
    last_link: Option<(usize, usize)>,
}

/// Returns each move as the index of a source and its new machine. Of equal sources, the earlier one moves.
pub(super) fn plan<'a>(sources: &[Source<'a>]) -> Vec<(usize, &'a str)> {
    let (mut numbers, mut names) = (BTreeMap::new(), Vec::new());
    let mut number = |name: &'a str| {
        *numbers.entry(name).or_insert_with(|| {
            names.push(name);
            names.len() - 1
        })
    };
    let (mut planner, mut indexes) = (Planner::default(), Vec::new());
    for (index, source) in sources.iter().enumerate() {
        let home = source.machine.map(&mut number);
        let standbys = source.standbys.iter().map(|name| number(name));
        let options: Vec<usize> = home.into_iter().chain(standbys).collect();
        if let Some(&planned) = options.first() {
            planner.sources.push(Placed { home, options, planned });
            indexes.push(index);
        }
    }
    planner.even_out(names.len());
    let placed = indexes.into_iter().zip(planner.sources);
    let moved = placed.filter(|(_, source)| source.home != Some(source.planned));
    moved.map(|(index, source)| (index, names[source.planned])).collect()
}

impl Planner {
    fn even_out(&mut self, machines: usize) {
        self.loads.resize(machines, 0);
        self.links.resize_with(machines, BTreeMap::new);
        for source in (0..self.sources.len()).rev() {
            self.arrive(source);
        }
        loop {
            let chains = self.chains();
            // Half of what a chain adds to the sum of the squared loads, and then what it adds to the moves.
            let effect =
                |end: usize| (self.loads[end] + 1 + chains[end].rank.0, chains[end].rank.1);
            let best = (0..machines).min_by_key(|end| effect(*end));
            let Some(mut to) = best.filter(|end| effect(*end) < (0, 0)) else { return };
            while let Some((from, source)) = chains[to].last_link {
                self.shift(source, to);
                to = from;
            }
        }
    }

    /// The best chain to each machine, by Bellman and Ford's algorithm.
    fn chains(&self) -> Vec<Chain> {
        let start = |load: &i64| Chain { rank: (-load, 0), last_link: None };
        let mut chains: Vec<Chain> = self.loads.iter().map(start).collect();
        let mut queue: VecDeque<usize> = (0..chains.len()).collect();
        queue.make_contiguous().sort_by_key(|machine| chains[*machine].rank);
        let mut is_queued = vec![true; chains.len()];
        while let Some(from) = queue.pop_front() {
            is_queued[from] = false;
            let (origin, cost_so_far) = chains[from].rank;
            for (&to, link) in &self.links[from] {
                let Some((cost, source)) = link.cheapest() else { continue };
                let rank = (origin, cost_so_far + cost);
                if rank < chains[to].rank {
                    chains[to] = Chain { rank, last_link: Some((from, source)) };
                    if !std::mem::replace(&mut is_queued[to], true) {
                        queue.push_back(to);
                    }
                }
            }
        }
        chains
    }

    fn shift(&mut self, source: usize, to: usize) {
        let from = std::mem::replace(&mut self.sources[source].planned, to);
        self.loads[from] -= 1;
        for option in &self.sources[source].options {
            for stack in self.links[from].get_mut(option).into_iter().flat_map(|link| &mut link.0) {
                while stack.pop_if(|top| self.sources[*top].planned != from).is_some() {}
            }
        }
        self.arrive(source);
    }

    /// Adds a source to the load and the links of its planned machine.
    fn arrive(&mut self, source: usize) {
        let Placed { home, ref options, planned } = self.sources[source];
        self.loads[planned] += 1;
        for &to in options.iter().filter(|to| **to != planned) {
            let stack = 1 + usize::from(home == Some(planned)) - usize::from(home == Some(to));
            self.links[planned].entry(to).or_default().0[stack].push(source);
        }
    }
}

impl Link {
    /// The least cost, and a source that has it.
    fn cheapest(&self) -> Option<(i64, usize)> {
        (-1..).zip(&self.0).find_map(|(cost, stack)| Some((cost, *stack.last()?)))
    }
}

#[cfg(test)]
mod tests {
    //! Compares the plan with an exhaustive search, and measures a large one.

    use std::collections::BTreeSet;
    use std::time::{Duration, Instant};

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn options<'a>(source: &Source<'a>) -> impl Iterator<Item = &'a str> {
        source.machine.into_iter().chain(source.standbys.iter().copied())
    }

    fn is_even(sources: &[Source<'_>], placed: &[&str]) -> bool {
        let load = |machine: &str| placed.iter().filter(|it| **it == machine).count();
        placed.iter().all(|first| {
            let mut reached = BTreeSet::from([*first]);
            for _ in sources {
                for (source, machine) in sources.iter().zip(placed) {
                    if reached.contains(machine) {
                        reached.extend(options(source));
                    }
                }
            }
            reached.iter().all(|last| load(last) + 2 > load(first))
        })
    }

    /// The fewest moves among all even placements that begin with `placed`.
    fn fewest_moves<'a>(sources: &[Source<'a>], placed: &[&'a str]) -> Option<usize> {
        let Some(next) = sources.get(placed.len()) else {
            let moved = sources.iter().zip(placed).filter(|(it, to)| it.machine != Some(**to));
            return is_even(sources, placed).then(|| moved.count());
        };
        options(next).filter_map(|to| fewest_moves(sources, &[placed, &[to]].concat())).min()
    }

    fn random_source(random: &mut StdRng, machines: &[&'static str]) -> Source<'static> {
        // The lesser of two draws crowds the first machines.
        let mut draw = || random.random_range(0..machines.len());
        let home = machines[draw().min(draw())];
        let others = machines.iter().copied().filter(|it| *it != home);
        let standbys: Vec<&str> = others.filter(|_| random.random_bool(0.4)).collect();
        let must_leave = !standbys.is_empty() && random.random_bool(0.15);
        Source { machine: (!must_leave).then_some(home), standbys }
    }

    #[test]
    fn the_plan_is_even_and_has_no_needless_move() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let machines = &["a", "b", "c", "d", "e"][..random.random_range(2..=5)];
            let count = random.random_range(0..=7);
            let sources: Vec<_> =
                (0..count).map(|_| random_source(&mut random, machines)).collect();
            let moves = plan(&sources);
            let mut placed: Vec<&str> = sources.iter().map(|it| it.machine.unwrap_or("")).collect();
            for &(source, to) in &moves {
                assert!(sources[source].standbys.contains(&to), "seed {seed}: {moves:?}");
                placed[source] = to;
            }
            assert!(!placed.contains(&"") && is_even(&sources, &placed), "seed {seed}: {moves:?}");
            assert_eq!(Some(moves.len()), fewest_moves(&sources, &[]), "seed {seed}: {moves:?}");
        }
    }

    #[test]
    fn a_chain_helps_where_no_single_move_does() {
        let source = |machine, standby| Source { machine: Some(machine), standbys: vec![standby] };
        let sources = [source("a", "b"), source("a", "b"), source("b", "c")];
        assert_eq!(plan(&sources), [(0, "b"), (2, "c")]);
    }

    #[test]
    #[ignore = "it measures time, so scripts/dev/full-size runs it"]
    fn ten_thousand_sources_on_fifty_machines_take_under_a_second() {
        let names: Vec<String> = (0..50).map(|number| format!("ci-{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let crowded =
            vec![Source { machine: Some(names[0]), standbys: names[1..].to_vec() }; 10_000];
        let in_a_row = (0..10_000).map(|number: usize| {
            let home = 49 - (number / 4).isqrt();
            Source { machine: Some(names[home]), standbys: vec![names[(home + 1) % 50]] }
        });
        for (shape, sources) in [("all on one machine", crowded), ("chains", in_a_row.collect())] {
            let began = Instant::now();
            let moves = plan(&sources).len();
            let took = began.elapsed();
            eprintln!("figure: a plan for 10,000 sources, {shape}: {moves} moves in {took:?}");
            // The bound is for an optimised build.
            let bound = Duration::from_secs(if cfg!(debug_assertions) { 30 } else { 1 });
            assert!(moves > 1000 && took < bound, "{shape}: {moves} moves in {took:?}");
        }
    }
}
