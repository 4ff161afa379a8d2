//! Tells which requests must go to their method's twin in the service `Strict`.
//!
//! A *strict* field is one that a node must not ignore. `strict.proto` has the reason.

use crate::v1;

/// A request whose method has a twin.
pub trait Strict {
    /// Whether the request sets a strict field.
    fn is_strict(&self) -> bool;
}

macro_rules! strict {
    ($r:ident: $($($request:ident),+ => $is_strict:expr;)*) => {$($(
        impl Strict for v1::$request {
            fn is_strict(&self) -> bool {
                let $r = self;
                $is_strict
            }
        }
    )+)*};
}

strict! { r:
    SetStateRequest, CreateStateRequest, EditStateRequest => !r.fences.is_empty() || r.expire_ms != 0;
    DeleteStateRequest => !r.fences.is_empty() || r.if_revision.is_some();
    ListStateRequest => !r.prefix.is_empty();
    ImportRequest => !r.fences.is_empty() || r.rows.iter().any(has_lifetime);
    CommitRequest, SaveObjectsRequest, CommitUploadRequest, RemoveObjectsRequest, RemoveObjectRequest
        => !r.fences.is_empty();
}

fn has_lifetime(row: &v1::Row) -> bool {
    matches!(&row.row, Some(v1::row::Row::State(value)) if value.remaining_ms.is_some())
}
