//! The drained machines. Each is a key of the state object `holdfast/drained-machines`.

use std::collections::BTreeSet;

use holdfast_client::{Client, Error};

const CLASS: &str = "holdfast";
const OBJECT: &str = "drained-machines";

/// Writes nothing.
pub(super) async fn read(client: &Client) -> Result<BTreeSet<String>, Error> {
    let state = client.state();
    let Some(object) = state.find_object_id(OBJECT, CLASS).await? else {
        return Ok(BTreeSet::new());
    };
    Ok(state.list(object).await?.into_iter().map(|item| item.name).collect())
}

pub(super) async fn begin(client: &Client, machine: &str) -> Result<(), Error> {
    let state = client.state();
    state.create(state.get_object_id(OBJECT, CLASS).await?, machine, "true").await.map(drop)
}

/// Returns whether the machine was drained.
pub(super) async fn end(client: &Client, machine: &str) -> Result<bool, Error> {
    let state = client.state();
    let Some(object) = state.find_object_id(OBJECT, CLASS).await? else { return Ok(false) };
    state.delete(object, machine).await
}
