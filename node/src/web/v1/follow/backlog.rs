//! The keys that a consumer lacks, in the order of their revisions. Their values stay in the state.

use holdfast_machine::{Fault, State, values};
use tonic::Status;

use crate::request::budget::{Budget, Share};
use crate::request::node::Node;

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

/// Takes the share that an object's backlog may need, so that a refusal comes before the whole object is read.
pub(super) fn reserve(
    node: &Node,
    state: &State,
    namespace: &str,
    object: i64,
) -> Result<Share, Status> {
    let first_page = || node.checked(values::list(state, namespace, object, "", 0));
    if !node.budget.is_limited() || !first_page()?.is_some_and(|page| page.more) {
        return Ok(node.budget.empty());
    }
    // A key takes less than twice the bytes of its row.
    let most = usize::try_from(2 * state.usage_of(namespace).bytes()).unwrap_or(usize::MAX);
    node.share(counted(most, &node.budget))
}

/// What a backlog counts for. An object of any size can be followed: two huge backlogs fit, and leave room for values.
fn counted(bytes: usize, budget: &Budget) -> usize {
    bytes.min(budget.bytes_max() / 5 * 2)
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

    /// Replaces the estimate in `share` by the memory that the backlog takes.
    pub(super) fn settle(&self, node: &Node, share: &mut Share) -> Result<(), Status> {
        let bytes = counted(self.names.len() + size_of_val(&self.keys[..]), &node.budget);
        share.shrink_to(bytes);
        share.grow_to(bytes).map_err(|over| node.over_budget(&over))
    }

    /// Each revision with its keys, oldest first.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (u64, Vec<&str>)> + Send {
        let name = |key: &Key| &self.names[key.start..key.end];
        let revisions = self.keys.chunk_by(|one, next| one.revision == next.revision);
        revisions.map(move |keys| (keys[0].revision, keys.iter().map(name).collect()))
    }
}
