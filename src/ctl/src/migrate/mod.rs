//! The commands that help to move from another gateway.

pub(crate) mod compare;
pub(crate) mod ingress;
