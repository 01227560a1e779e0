//! Depends on all libraries of the workspace, and contains no code.
//!
//! Cargo selects a library's features from the packages that it builds. Every crate's tests depend
//! on this one, so `cargo test -p NAME` selects the same features as `cargo test`, and compiles no
//! library again.
