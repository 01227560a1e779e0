//! Turns text into a header's value.

use http::HeaderValue;
use http::header::InvalidHeaderValue;

/// Returns `text` as a header's value. Stored routes and identities can have letters outside ASCII, which
/// `http`'s own conversions from strings refuse.
///
/// # Errors
///
/// Fails if `text` has a control character other than a tab.
#[inline]
pub fn header_value(text: impl AsRef<[u8]>) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::from_bytes(text.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_letters_are_kept_and_a_line_break_is_refused() {
        assert_eq!(
            header_value("Zoë\t李").unwrap().as_bytes(),
            "Zoë\t李".as_bytes()
        );
        assert!(header_value("a\r\nb: c").is_err());
    }
}
