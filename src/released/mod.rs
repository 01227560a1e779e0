//! The released types for the command line, the configuration and the start of a node.
//!
//! They cannot gain fields or variants, so no other module uses them. This folder only converts
//! them to the internal types of the same names, which are free to change.

/// Builds a struct from the fields of `source` that have the same names, and from further values.
macro_rules! copy {
    ($source:ident => $target:path { $($field:ident),+ $(; $($name:ident: $value:expr,)+)? }) => {{
        type Target = $target;
        Target { $($field: Clone::clone(&$source.$field),)+ $($($name: $value,)+)? }
    }};
}

pub mod config;
pub mod ctl;
pub(crate) mod parts;
pub mod server;
