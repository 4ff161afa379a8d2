//! The keys that a consumer lacks, in the order of their revisions. Their values stay in the state.

use holdfast_machine::{Fault, State, values};

/// Keys, sorted by the revision that wrote their values.
pub(super) struct Backlog {
    /// All keys in one text, so that a million of them take one allocation.
    names: String,
    keys: Vec<Key>,
}

struct Key {
    revision: u64,
    start: usize,
    end: usize,
}

impl Backlog {
    /// Finds the keys of an object that were written after a revision. Reads the whole object.
    pub(super) fn of(
        state: &State,
        namespace: &str,
        object: i64,
        after: u64,
    ) -> Result<Backlog, Fault> {
        let (mut names, mut keys, mut last) = (String::new(), Vec::new(), String::new());
        while let Some(mut page) = values::list(state, namespace, object, &last, 0)? {
            for item in page.items.iter().filter(|item| item.mod_revision > after) {
                let start = names.len();
                names.push_str(&item.name);
                keys.push(Key { revision: item.mod_revision, start, end: names.len() });
            }
            let Some(item) = page.items.pop().filter(|_| page.more) else { break };
            last = item.name;
        }
        keys.sort_unstable_by_key(|key| key.revision);
        names.shrink_to_fit();
        keys.shrink_to_fit();
        Ok(Backlog { names, keys })
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        self.names.len() + size_of_val(&self.keys[..])
    }

    /// Each revision with its keys, oldest first.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (u64, Vec<&str>)> + Send {
        let name = |key: &Key| &self.names[key.start..key.end];
        let revisions = self.keys.chunk_by(|one, next| one.revision == next.revision);
        revisions.map(move |keys| (keys[0].revision, keys.iter().map(name).collect()))
    }
}
