//! The limits on a request's line and headers, which the proxy enforces and `explain` predicts.

/// The maximum number of headers in a request. The same limit applies separately to trailers.
pub const FIELDS_MAX: usize = 100;
/// The maximum size of a request target in bytes.
pub const TARGET_BYTES_MAX: usize = 8 * 1024;

/// The explanation of a 414 response.
pub const TARGET_LONG: &str = "the request target is longer than 8 KiB";
/// The explanation of a 431 response to large headers.
pub const HEAD_LONG: &str = "the request headers exceed the listener's size limit";
/// The explanation of a 431 response to many headers.
pub const HEAD_FIELDS: &str = "the request has more than 100 headers";
