//! No more than three files of the machine import each other in a circle.

#![expect(clippy::disallowed_methods, reason = "this test reads the sources")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const CIRCLE_MAX: usize = 3;

/// The source of each module below `dir`, by its path behind `crate::`.
fn modules(dir: &Path, module: &str, found: &mut BTreeMap<String, String>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = match path.file_stem().unwrap_or_default().to_string_lossy() {
            stem if stem == "mod" => module.to_owned(),
            stem => format!("{module}::{stem}"),
        };
        if path.is_dir() {
            modules(&path, &name, found)?;
        } else {
            found.insert(name, std::fs::read_to_string(path)?);
        }
    }
    Ok(())
}

/// The modules that a source imports outside its tests, or uses as its children.
fn imports<'a>(module: &str, all: &'a BTreeMap<String, String>) -> BTreeSet<&'a String> {
    let source = &all[module];
    let mut found = BTreeSet::new();
    for import in source.split("\nuse crate").skip(1).filter_map(|rest| rest.split(';').next()) {
        let (parent, names) = import.rsplit_once("::").unwrap_or_default();
        let names = names.split([',', '{', '}']).map(str::trim).filter(|name| !name.is_empty());
        for name in names {
            let named = all.get_key_value(&format!("{parent}::{name}"));
            found.extend(named.or(all.get_key_value(parent)).map(|(module, _)| module));
        }
    }
    let is_used_child = |other: &&String| {
        let (parent, name) = other.rsplit_once("::").unwrap_or_default();
        parent == module && source.contains(&format!("{name}::"))
    };
    found.extend(all.keys().filter(is_used_child));
    found
}

#[test]
fn circles_of_imports_are_small() -> std::io::Result<()> {
    let mut all = BTreeMap::new();
    modules(Path::new("src"), "", &mut all)?;
    let mut reached: BTreeMap<_, _> = all.keys().map(|one| (one, imports(one, &all))).collect();
    for through in all.keys() {
        let further = reached[through].clone();
        for known in reached.values_mut().filter(|known| known.contains(through)) {
            known.extend(&further);
        }
    }
    let machine = "::apply::machine".to_owned();
    assert!(reached[&machine].len() > all.len() / 2, "the imports were not understood");
    for (module, others) in &reached {
        let circle: Vec<_> =
            others.iter().filter(|other| reached[*other].contains(module)).collect();
        assert!(circle.len() <= CIRCLE_MAX, "these import each other: {circle:?}");
    }
    Ok(())
}
