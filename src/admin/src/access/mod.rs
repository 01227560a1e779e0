//! Decides who is calling and what the caller may do, and records it.
//!
//! [`callers`] reads the credential of a request, and recognises those in the node's configuration.
//! [`accounts`] finds the replicated account for any other credential. The result is a
//! [`Principal`], which the handlers consult for its role and scope. [`audit`] writes one line per
//! write or refusal.

pub(super) mod accounts;
pub(super) mod audit;
pub(crate) mod budget;
pub(super) mod callers;
pub(crate) mod identities;
pub(crate) mod local_users;
pub(crate) mod nodes;
pub(super) mod oidc;
mod principal;

pub(super) use self::principal::{Principal, Proof};
