//! The file that records `up --allow-user`, for the nodes that later commands start.
//!
//! It follows the rules of the state file. It is a separate file, because earlier releases refuse a state file with
//! unknown fields.

use serde::{Deserialize, Serialize};

use super::places::Places;
use super::state_file::{Lock, read_json, write_json};
use crate::output::Outcome;

const SCHEMA: &str = "holdfast.local-users/v1";

#[derive(Serialize, Deserialize)]
struct Content {
    schema: String,
    allow_user: Vec<String>,
}

pub(crate) fn load(places: &Places) -> Outcome<Vec<String>> {
    let content = read_json(&places.users_file(), SCHEMA, |it: &Content| &it.schema)?;
    Ok(content.map(|it| it.allow_user).unwrap_or_default())
}

pub(crate) fn save(places: &Places, allow_user: Vec<String>, _lock: &Lock) -> Outcome<()> {
    if allow_user.is_empty() && !places.users_file().exists() {
        return Ok(());
    }
    write_json(places, &places.users_file(), &Content { schema: SCHEMA.to_owned(), allow_user })
}
