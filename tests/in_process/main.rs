//! Tests that use the library directly: a three-node cluster in one process, request framing, and
//! fuzz targets.

#![expect(
    clippy::unwrap_used,
    reason = "an unexpected result should fail the test"
)]

mod agreement;
mod framing;
mod fuzz;
