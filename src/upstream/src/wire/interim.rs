//! Limits the informational (1xx) responses that precede a backend's final response (RFC 9110
//! 15.2).

use http::Response;

/// The maximum number of interim responses before one final response.
const COUNT_MAX: u32 = 100;
/// The maximum total size of the interim responses' headers, which may be buffered until the client
/// reads them.
const BYTES_MAX: usize = 64 * 1024;

/// The number and size of the interim responses to one request.
#[derive(Debug, Default)]
pub(crate) struct Interim {
    count: u32,
    bytes: usize,
}

impl Interim {
    /// Counts an interim response. Returns an error message if a limit is exceeded.
    pub(crate) fn count(&mut self, response: &Response<()>) -> Result<(), &'static str> {
        self.count += 1;
        self.bytes += response
            .headers()
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum::<usize>();
        match (self.count > COUNT_MAX, self.bytes > BYTES_MAX) {
            (true, _) => Err("more than 100 informational responses preceded the final response"),
            (false, true) => {
                Err("the headers of the informational responses exceed 64 KiB in total")
            }
            (false, false) => Ok(()),
        }
    }
}
