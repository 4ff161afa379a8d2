//! The sizes of the largest namespaces, and the notes on withheld locks.

use holdfast_machine::{Fault, State, grouped};
use holdfast_proto::v1::NamespaceUsage;
use holdfast_report::namespaces::{kinds, withheld_note};
use holdfast_report::remedy;
use holdfast_report::words::size;

use super::query::ROWS_MAX;
use crate::monitoring::namespaces;

pub(super) struct Sizes {
    /// The largest first.
    pub(super) rows: Vec<SizeRow>,
    pub(super) has_more: bool,
    /// One sentence for each namespace with withheld locks, and its remedy.
    pub(super) withheld: Vec<(String, String)>,
}

pub(super) struct SizeRow {
    pub(super) name: String,
    pub(super) size: String,
    /// The kinds of data that the namespace has, as in "values: 1,200 (2.10 MiB) · locks: 1 (310 B)".
    pub(super) content: String,
}

impl Sizes {
    pub(super) fn read(state: &State, may_see: impl Fn(&str) -> bool) -> Result<Sizes, Fault> {
        let largest = namespaces::largest(state, ROWS_MAX + 1, &may_see);
        let withholding = namespaces::withholding(state, &may_see)?;
        Ok(Sizes {
            rows: largest.iter().take(ROWS_MAX).map(SizeRow::new).collect(),
            has_more: largest.len() > ROWS_MAX,
            withheld: withholding.iter().take(ROWS_MAX).filter_map(withheld).collect(),
        })
    }
}

fn withheld(namespace: &NamespaceUsage) -> Option<(String, String)> {
    let help = "if it has ended, run holdfast lock release --withheld";
    Some((
        withheld_note(namespace)?,
        remedy::in_namespace(help, remedy::unless_default(&namespace.name)),
    ))
}

impl SizeRow {
    fn new(namespace: &NamespaceUsage) -> SizeRow {
        let kinds = kinds(namespace).into_iter().filter(|(_, amount)| amount.bytes > 0);
        let kinds = kinds.map(|(kind, amount)| {
            let kind = kind.replace('_', " ").replace("changesources", "change sources");
            format!("{kind}: {} ({})", grouped(amount.count), size(amount.bytes))
        });
        let content = kinds.collect::<Vec<_>>().join(" · ");
        SizeRow { name: namespace.name.clone(), size: size(namespace.bytes), content }
    }
}
