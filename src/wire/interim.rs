//! Limits the informational (1xx) responses before a backend's response (RFC 9110 15.2).

use http::Response;

/// Interim answers before one answer at most.
const COUNT_MAX: u32 = 100;
/// Bytes of all their fields at most. They may have to wait for the client.
const BYTES_MAX: usize = 64 * 1024;

/// The interim answers that came before an answer.
#[derive(Debug, Default)]
pub(crate) struct Interim {
    count: u32,
    bytes: usize,
}

impl Interim {
    /// Counts one. Error: what is wrong, where there were too many.
    pub(crate) fn count(&mut self, answer: &Response<()>) -> Result<(), &'static str> {
        self.count += 1;
        self.bytes += answer
            .headers()
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum::<usize>();
        match (self.count > COUNT_MAX, self.bytes > BYTES_MAX) {
            (true, _) => Err("over 100 informational responses came before the response"),
            (false, true) => {
                Err("informational responses with over 64 KiB of headers came before the response")
            }
            (false, false) => Ok(()),
        }
    }
}
