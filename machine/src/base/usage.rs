//! How much each namespace stores. `apply/usage.rs` keeps these numbers up to date.
//!
//! Invariant: the numbers follow from the rows. They are not stored, not part of the digest, and apply never reads them.

use std::sync::Arc;

use imbl::OrdMap;

/// A kind of data in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Objects, without their values.
    Objects,
    /// The values of objects.
    Values,
    /// Variables.
    Variables,
    /// Stored objects. Equal bodies count once in a namespace.
    StoredObjects,
    /// Masters and their leases.
    Masters,
    /// Change sources and their queues.
    ChangeSources,
    /// Locks with their holders, waiters and leases.
    Locks,
}

/// Why a write may still add data when the quota or a disk is full. Each purpose has a reserve at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Locks and their leases.
    Locks,
    /// The objects and values of Patroni, of the Buildbot plug-in and of `holdfast lock --once-per`.
    Coordination,
}

impl Purpose {
    /// The part of this purpose's reserve that one namespace may take, in bytes. That is enough for about 3,000
    /// locks, and for the largest batches of messages of a dozen masters.
    pub const fn share_bytes(self) -> u64 {
        match self {
            Purpose::Locks => 1 << 20,
            Purpose::Coordination => 4 << 20,
        }
    }
}

/// A number of items, and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number of items.
    pub count: u64,
    /// The size of their rows and bodies.
    pub bytes: u64,
}

/// What one namespace stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    amounts: [Amount; Content::Locks as usize + 1],
    /// The part of the objects and values that has the purpose [`Purpose::Coordination`].
    coordination_bytes: u64,
}

/// How much of a reserve is in use, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// By one namespace.
    pub own: u64,
    /// By all namespaces. Each counts with its share at most, so one that has filled the quota takes no more.
    pub all: u64,
}

impl Usage {
    /// How much of one kind the namespace has.
    pub fn of(&self, content: Content) -> Amount {
        self.amounts[content as usize]
    }

    /// The size of all kinds together.
    pub fn bytes(&self) -> u64 {
        self.amounts.iter().map(|amount| amount.bytes).sum()
    }

    pub(crate) fn add(&mut self, content: Content, amount: Amount, coordinates: bool) {
        let sum = &mut self.amounts[content as usize];
        *sum = Amount { count: sum.count + amount.count, bytes: sum.bytes + amount.bytes };
        self.coordination_bytes += if coordinates { amount.bytes } else { 0 };
    }

    fn bytes_for(&self, purpose: Purpose) -> u64 {
        match purpose {
            Purpose::Locks => self.of(Content::Locks).bytes,
            Purpose::Coordination => self.coordination_bytes,
        }
    }

    fn combine(mut self, other: &Usage, with: fn(u64, u64) -> u64) -> Usage {
        for (own, other) in self.amounts.iter_mut().zip(&other.amounts) {
            (own.count, own.bytes) = (with(own.count, other.count), with(own.bytes, other.bytes));
        }
        self.coordination_bytes = with(self.coordination_bytes, other.coordination_bytes);
        self
    }
}

/// The usage of all namespaces that store something. A clone shares its memory with the original.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usages {
    pub(crate) namespaces: OrdMap<String, Usage>,
    /// [`Reserved::all`] by purpose.
    reserved: [u64; 2],
    /// How many rows of a namespace have each body.
    bodies: Arc<OrdMap<String, OrdMap<Body, u32>>>,
}

/// The body of a stored object. The start of a hash tells bodies apart well enough for a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Body {
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
}

impl Body {
    fn usage(self) -> Usage {
        let mut usage = Usage::default();
        usage.add(Content::StoredObjects, Amount { count: 0, bytes: self.bytes }, false);
        usage
    }
}

impl Usages {
    pub(crate) fn add(&mut self, namespace: String, usage: &Usage) {
        self.change(namespace, usage, u64::saturating_add);
    }

    pub(crate) fn subtract(&mut self, namespace: String, usage: &Usage) {
        self.change(namespace, usage, u64::saturating_sub);
    }

    /// Counts a row that has this body, and the body's size if no other row of the namespace has it.
    pub(crate) fn add_body(&mut self, namespace: String, body: Body) {
        let rows = Arc::make_mut(&mut self.bodies)
            .entry(namespace.clone())
            .or_default()
            .entry(body)
            .or_default();
        *rows += 1;
        if *rows == 1 {
            self.add(namespace, &body.usage());
        }
    }

    pub(crate) fn subtract_body(&mut self, namespace: String, body: Body) {
        let all = Arc::make_mut(&mut self.bodies);
        let Some(bodies) = all.get_mut(&namespace) else { return };
        if let Some(rows) = bodies.get_mut(&body).filter(|rows| **rows > 1) {
            *rows -= 1;
        } else if bodies.remove(&body).is_some() {
            if bodies.is_empty() {
                all.remove(&namespace);
            }
            self.subtract(namespace, &body.usage());
        }
    }

    pub(crate) fn reserved(&self, purpose: Purpose, namespace: &str) -> Reserved {
        let own = self.namespaces.get(namespace).map_or(0, |usage| usage.bytes_for(purpose));
        Reserved { own, all: self.reserved[purpose as usize] }
    }

    fn change(&mut self, namespace: String, by: &Usage, with: fn(u64, u64) -> u64) {
        let before = self.namespaces.get(&namespace).copied().unwrap_or_default();
        let after = before.combine(by, with);
        for purpose in [Purpose::Locks, Purpose::Coordination] {
            let share = |usage: &Usage| usage.bytes_for(purpose).min(purpose.share_bytes());
            let all = &mut self.reserved[purpose as usize];
            *all = *all + share(&after) - share(&before);
        }
        match after == Usage::default() {
            true => self.namespaces.remove(&namespace),
            false => self.namespaces.insert(namespace, after),
        };
    }
}
