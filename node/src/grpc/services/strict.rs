//! The service `Strict`: other paths for some methods.

pub(super) use super::objects::{commit_upload, remove_objects, save_objects};
pub(super) use super::removal::remove_object;
pub(super) use super::state::{
    create_state, delete_state, edit_state, import, list_state, set_state,
};
pub(super) use super::stm::commit;
