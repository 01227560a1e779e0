//! The limits on a request's line and headers, which the proxy enforces and `explain` predicts.

/// The maximum number of headers in a request. The same limit applies separately to trailers.
pub const FIELDS_MAX: usize = 100;

/// Returns the maximum size of a request target, if the headers may have `head_bytes_max`. It leaves room for the
/// rest of the request line, and stays below hyper's limit.
pub fn target_bytes_max(head_bytes_max: usize) -> usize {
    head_bytes_max.min(64 * 1024).saturating_sub(64)
}

/// The explanation of a 414 response.
pub const TARGET_LONG: &str = "the request target exceeds the listener's size limit for headers";
/// The explanation of a 431 response to large headers.
pub const HEAD_LONG: &str = "the request headers exceed the listener's size limit";
/// The explanation of a 431 response to many headers.
pub const HEAD_FIELDS: &str = "the request has more than 100 headers";
