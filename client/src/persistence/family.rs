//! Prepares an object, and all objects it refers to, for saving.
//!
//! Objects are walked breadth first from the root, without recursion. Each object is visited once, even with shared
//! references or cycles. All objects are encoded and checked before any object gets an id. All objects have ids before
//! any record is returned. So if one object cannot be stored, the save fails before anything is sent.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::error::Error;
use super::id::Id;
use super::persistable::Persistable;
use super::record::{Encoded, Record};

/// An object and all objects it refers to, in encoded form.
pub(super) struct Family<'a> {
    /// All objects, with the root first.
    members: Vec<Member<'a>>,
}

struct Member<'a> {
    object: Relative<'a>,
    encoded: Encoded,
    /// The indexes of this member's children in the list of members.
    children: Vec<usize>,
}

enum Relative<'a> {
    Root(&'a dyn Persistable),
    Child(Arc<dyn Persistable>),
}

impl Relative<'_> {
    fn get(&self) -> &dyn Persistable {
        match self {
            Relative::Root(root) => *root,
            Relative::Child(child) => &**child,
        }
    }
}

impl<'a> Family<'a> {
    /// Finds and encodes all objects reachable from `root`. Blocks the thread while encoding.
    pub(super) fn of(root: &'a dyn Persistable) -> Result<Family<'a>, Error> {
        let mut objects = vec![Relative::Root(root)];
        // This map is used only for lookups, so its iteration order does not matter.
        let mut places = HashMap::from([(address(root), 0)]);
        let mut members = Vec::new();
        let mut next = 0;
        while let Some(object) = objects.get(next) {
            next += 1;
            let of_object = object.get().children();
            let encoded = Encoded::of(object.get(), of_object.len())?;
            let mut children = Vec::with_capacity(of_object.len());
            for child in of_object {
                let place = *places.entry(address(&*child)).or_insert_with(|| {
                    objects.push(Relative::Child(child));
                    objects.len() - 1
                });
                children.push(place);
            }
            members.push((encoded, children));
        }
        let members = objects.into_iter().zip(members);
        let members =
            members.map(|(object, (encoded, children))| Member { object, encoded, children });
        Ok(Family { members: members.collect() })
    }

    /// Clears each object's id if another cluster issued it, so that the save assigns a new id.
    pub(super) fn give_up_ids(&self, is_foreign: impl Fn(Id) -> bool) {
        for identity in self.members.iter().map(|member| member.object.get().identity()) {
            if let Some(id) = identity.get().filter(|id| is_foreign(*id)) {
                identity.give_up(id);
            }
        }
    }

    /// Counts the objects that have no id yet. If the argument `root` is `Some`, the root object is not counted.
    pub(super) fn unnamed(&self, root: Option<Id>) -> usize {
        let is_unnamed = |member: &&Member<'_>| member.object.get().identity().get().is_none();
        let without_root = self.members.iter().skip(usize::from(root.is_some()));
        without_root.filter(is_unnamed).count()
    }

    /// Returns all records, with the root last. Objects without an id get an id from `fresh`, which must hold
    /// [`Family::unnamed`] ids. If `root` is given, the root object is stored under that id, but the object's own id
    /// does not change.
    pub(super) fn name(self, root: Option<Id>, fresh: Vec<Id>) -> Result<Vec<(Id, Record)>, Error> {
        let mut fresh = fresh.into_iter();
        let mut ids = Vec::with_capacity(self.members.len());
        let mut taken = BTreeMap::new();
        for (place, member) in self.members.iter().enumerate() {
            let object = member.object.get();
            let id = match (root.filter(|_| place == 0), object.identity().get()) {
                (Some(id), _) | (None, Some(id)) => id,
                // If a concurrent save assigns an id first, that id is kept.
                (None, None) => object
                    .identity()
                    .settle(fresh.next().expect("a fresh id was asked for each without one")),
            };
            if taken.insert(id, place).is_some() {
                let reason = format!("another object of the same tree has the same id, {id}");
                return Err(Error::Unstorable {
                    class_name: object.class_name().to_owned(),
                    reason,
                });
            }
            ids.push(id);
        }
        let records = self.members.into_iter().zip(&ids).map(|(member, id)| {
            let children = member.children.iter().map(|place| ids[*place]);
            (*id, member.encoded.with_children(children))
        });
        let mut records: Vec<(Id, Record)> = records.collect();
        records.reverse();
        Ok(records)
    }
}

/// Identifies an object by its address, which is unique while the object is borrowed.
fn address(object: &dyn Persistable) -> *const () {
    std::ptr::from_ref(object).cast()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::{Mutex, Weak};

    use super::super::persistable::{EncodeError, Identity, Object};
    use super::*;

    fn id(nth: u64) -> Id {
        Id::new(Id::LOWEST.get() + nth).unwrap()
    }

    fn fresh(count: usize) -> Vec<Id> {
        (0..u64::try_from(count).unwrap()).map(id).collect()
    }

    fn parent(class_name: &str, children: &[&Arc<Object>]) -> Arc<Object> {
        let mut object = Object::new(class_name, class_name.as_bytes());
        object.children = children.iter().copied().cloned().collect();
        Arc::new(object)
    }

    // guarantee: atomic-saves
    #[test]
    fn shared_child_is_stored_once() {
        let shared = parent("shared", &[]);
        let (left, right) = (parent("left", &[&shared]), parent("right", &[&shared, &shared]));
        let root = parent("root", &[&left, &right]);
        let family = Family::of(&*root).unwrap();
        assert_eq!(family.unnamed(None), 4);
        let records = family.name(None, fresh(4)).unwrap();
        let classes: Vec<&str> = records.iter().map(|(_, r)| r.class_name.as_str()).collect();
        assert_eq!(classes, ["shared", "right", "left", "root"]);
        let (children, _) = records[1].1.clone().split().unwrap();
        assert_eq!(children, [shared.id().unwrap(); 2]);
        // The first call to `name` gave every object an id. A second call reuses those ids.
        let family = Family::of(&*root).unwrap();
        assert_eq!(family.unnamed(None), 0);
        assert_eq!(family.name(None, Vec::new()).unwrap(), records);
    }

    // guarantee: atomic-saves
    #[test]
    fn chain_of_100_000_needs_no_deep_stack() {
        let mut chain = parent("link", &[]);
        for _ in 1..100_000 {
            chain = parent("link", &[&chain]);
        }
        let family = Family::of(&*chain).unwrap();
        let records = family.name(None, fresh(100_000)).unwrap();
        assert_eq!(records.len(), 100_000);
    }

    /// A test object that refers back to its parent.
    struct Child {
        parent: Mutex<Weak<Child>>,
        children: Mutex<Vec<Arc<Child>>>,
        identity: Identity,
    }

    impl Persistable for Child {
        fn class_name(&self) -> &'static str {
            "Child"
        }
        fn children(&self) -> Vec<Arc<dyn Persistable>> {
            let parent = self.parent.lock().unwrap().upgrade();
            let children = self.children.lock().unwrap().clone();
            let all = children.into_iter().chain(parent);
            all.map(|child| child as Arc<dyn Persistable>).collect()
        }
        fn encode(&self) -> Result<Vec<u8>, EncodeError> {
            Ok(Vec::new())
        }
        fn identity(&self) -> &Identity {
            &self.identity
        }
    }

    // guarantee: atomic-saves
    #[test]
    fn children_may_refer_back() {
        let child = || {
            Arc::new(Child {
                parent: Mutex::default(),
                children: Mutex::default(),
                identity: Identity::new(),
            })
        };
        let (root, leaf) = (child(), child());
        root.children.lock().unwrap().push(leaf.clone());
        *leaf.parent.lock().unwrap() = Arc::downgrade(&root);
        let records = Family::of(&*root).unwrap().name(Some(id(7)), fresh(1)).unwrap();
        let of = |nth: usize| records[nth].1.clone().split().unwrap().0;
        assert_eq!((records[0].0, of(0)), (id(0), vec![id(7)]));
        assert_eq!((records[1].0, of(1)), (id(7), vec![id(0)]));
        assert_eq!(root.identity.get(), None, "it is only stored there");
    }

    #[test]
    fn two_objects_of_one_id_are_refused() {
        let twin = || Arc::new(Object::new("twin", b"".to_vec()).with_id(id(1)));
        let root = parent("root", &[&twin(), &twin()]);
        let refused = Family::of(&*root).unwrap().name(None, fresh(1));
        assert_matches!(refused, Err(Error::Unstorable { .. }));
    }
}
