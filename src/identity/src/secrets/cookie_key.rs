//! Encrypts the cookies of logins.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::random_bytes;

const SALT_BYTES: usize = 24;

/// The secret for all cookies.
///
/// Any client can request cookies, and random nonces are safe only for 2³² messages. Each cookie
/// therefore has its own key, derived from a random salt.
pub struct CookieKey(hmac::Key);

impl fmt::Debug for CookieKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CookieKey")
    }
}

impl CookieKey {
    /// Creates the key from a secret of at least 256 bits.
    pub fn new(secret: &[u8]) -> CookieKey {
        CookieKey(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    fn cipher(&self, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::new(&AES_256_GCM, hmac::sign(&self.0, salt).as_ref()).ok()?;
        Some((
            LessSafeKey::new(key),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        ))
    }

    /// Returns a cookie's value that can be opened only with the same `context`.
    pub fn seal(&self, context: &[u8], mut plain: Vec<u8>) -> Option<String> {
        let salt = random_bytes::<SALT_BYTES>().ok()?;
        let (cipher, nonce) = self.cipher(&salt)?;
        cipher
            .seal_in_place_append_tag(nonce, Aad::from(context), &mut plain)
            .ok()?;
        Some(URL_SAFE_NO_PAD.encode([&salt[..], &plain].concat()))
    }

    /// Returns the content of a cookie, or `None` if it was changed or has another `context`.
    pub fn open(&self, context: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = URL_SAFE_NO_PAD.decode(value).ok()?;
        let (salt, text) = bytes.split_at_mut_checked(SALT_BYTES)?;
        let (cipher, nonce) = self.cipher(salt)?;
        let plain = cipher.open_in_place(nonce, Aad::from(context), text).ok()?;
        Some(plain.to_vec())
    }
}
