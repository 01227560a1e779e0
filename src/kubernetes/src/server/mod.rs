//! The API server, and this node's copy of its objects.

mod client;
mod defaults;
mod kinds;
mod object;
mod store;
#[cfg(test)]
mod tests;
mod watch;

pub(crate) use self::client::{ApiError, Call, Client};
pub(crate) use self::defaults::Defaults;
pub(crate) use self::kinds::{GATEWAY_GROUP, ObjectKind};
pub(crate) use self::object::{Id, Object, SERVICE_ENTRY, SERVICE_LABEL};
pub(crate) use self::store::{Change, DELETION_DELAY, Store};
pub(crate) use self::watch::{Event, Scope, watch};
