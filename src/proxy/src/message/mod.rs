//! Checks and changes the headers of one message. These are pure functions, with no I/O and no
//! access to the worker or the connection. To add a filter, start in [`filter`].

pub(super) mod authority;
pub(super) mod compression;
pub(super) mod cors;
pub(super) mod edits;
pub(super) mod error;
pub(super) mod error_page;
pub(super) mod filter;
pub(super) mod framing_error;
pub(super) mod grpc;
pub(super) mod header_set;
pub(super) mod headers;
pub(super) mod protocol;
pub(super) mod query;
pub(super) mod rate_limit;
pub(super) mod security_headers;
pub(super) mod sub_path;
pub(super) mod tokens;
pub(super) mod upgrade;
