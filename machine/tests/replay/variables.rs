//! Checks on variables and their commits.

use std::collections::BTreeMap;

use holdfast_machine::{Bytes, Command, Refusal, Request, State, fenced, limits, stm};

use crate::replay::model::NAMESPACES;

/// A variable: its namespace and key.
type Key = (String, Bytes);

/// A variable in the model: its current value, and the revision of each write since the variable was created.
struct Variable {
    writes: Vec<u64>,
    codec: stm::Codec,
    value: Bytes,
}

#[derive(Default)]
pub(crate) struct Model {
    variables: BTreeMap<Key, Variable>,
}

impl Model {
    /// A commit is applied if and only if all its comparisons hold, so no update is lost and no read is stale.
    /// The reply lists the failed comparisons.
    // guarantee: versioned-variables, atomic-commits
    pub(crate) fn check(&mut self, command: &stm::Command, reply: &stm::Reply, revision: u64) {
        let namespace = &command.namespace;
        let stands = |comparison: &stm::Comparison| {
            let writes = self.variables.get(&(namespace.clone(), comparison.key.clone()));
            let writes = writes.map_or(&[][..], |variable| &variable.writes);
            let last = writes.last().copied().unwrap_or(0);
            match comparison.mod_revision {
                Some(named) => last == named,
                None => writes.len() as u64 == comparison.version,
            }
        };
        let failed = (0..).zip(&command.comparisons).filter(|(_, comparison)| !stands(comparison));
        let failed: Vec<u32> = failed.map(|(nth, _)| nth).collect();
        match reply {
            stm::Reply::Committed => assert_eq!(failed, [], "{command:?} at {revision}"),
            stm::Reply::Conflict { failed: named, total } => {
                assert_eq!(*total as usize, failed.len());
                assert!(!failed.is_empty() && named.len() <= limits::CONFLICTS_NAMED_MAX);
                assert!(failed.starts_with(named), "{named:?} of {failed:?}");
                assert!(*named == failed || named.len() == limits::CONFLICTS_NAMED_MAX);
                return;
            }
        }
        for write in &command.writes {
            let key = (namespace.clone(), write.key().clone());
            match write {
                stm::Write::Delete { .. } => {
                    self.variables.remove(&key);
                }
                stm::Write::Put { codec, value, .. } => {
                    let (codec, value) = (*codec, value.clone());
                    let before = self.variables.remove(&key).map(|variable| variable.writes);
                    let writes = before.into_iter().flatten().chain([revision]).collect();
                    self.variables.insert(key, Variable { writes, codec, value });
                }
            }
        }
    }

    /// Checks that `VersionFromFuture` is returned only for a version or revision that the variable never had.
    // guarantee: atomic-commits
    pub(crate) fn check_from_future(&self, request: &Request, refusal: &Refusal, revision: u64) {
        let Refusal::VersionFromFuture { nth, found, .. } = refusal else { return };
        let (Command::Stm(command)
        | Command::Fenced(fenced::Command { write: fenced::Write::Stm(command), .. })) =
            &request.command
        else {
            panic!("{request:?} is refused: {refusal}")
        };
        let nth = usize::try_from(*nth).expect("it is a place");
        let stm::Comparison { key, version, mod_revision } = &command.comparisons[nth];
        let variable = self.variables.get(&(command.namespace.clone(), key.clone()));
        let writes = variable.map_or(&[][..], |variable| &variable.writes);
        let (here, last) = (writes.len() as u64, writes.last().copied().unwrap_or(0));
        let is_from_future = match mod_revision {
            None => *version > here,
            Some(named) => *named > revision || (*named == last && *version != here),
        };
        assert!(is_from_future && (*found == here || *found == last), "{refusal}: {request:?}");
    }

    /// Checks that reads return the committed values, and that a variable's version equals its number of writes.
    // guarantee: consistent-variable-listings
    pub(crate) fn check_state(&self, state: &State) {
        for namespace in NAMESPACES {
            let page = stm::list(state, namespace, b"", b"").expect("no fault");
            let of_namespace = self.variables.iter().filter(|((of, _), _)| of == namespace);
            let expected: Vec<_> = of_namespace
                .map(|((_, key), Variable { writes, codec, value })| stm::Listed {
                    key: key.to_vec(),
                    found: stm::Found {
                        version: writes.len() as u64,
                        mod_revision: *writes.last().expect("it was written"),
                        codec: *codec,
                        value,
                    },
                })
                .collect();
            assert!(page.items == expected && !page.more, "{namespace}: {:?}", page.items);
        }
    }
}
