//! The commands that check a change, and that undo one.

pub(crate) mod check;
pub(crate) mod history;
pub(crate) mod impact;
pub(crate) mod lint;
pub(crate) mod rollback;
pub(crate) mod script;
pub(crate) mod trial;
pub(crate) mod verify;
