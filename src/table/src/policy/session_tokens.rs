//! The cookies with a provider's tokens.
//!
//! They are compressed, because nginx allows only 4 KiB for all headers of a response. They name their
//! session, but open without it, so that a logout still finds them after a change of the policy. Those
//! from before version 0.5.0 are plain JSON that opens only with the session's ID.

use std::io::{Read as _, Write as _};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use http::HeaderMap;
use raftgate_base::clock;
use raftgate_model::{Digest, Timestamp};
use regex::bytes::{Captures, Regex};
use serde::{Deserialize, Serialize};

use super::{Session, SessionError, Sessions, cookie_values};

/// The size of the value of each cookie, and the maximum number of these.
const PART_BYTES: usize = 4000;
pub(super) const PARTS_MAX: usize = 3;
/// The size of all cookies' values up to which the ID token is kept. A logout otherwise requests a new one.
const SMALL_BYTES: usize = 2800;
/// The byte around a decoded part of a JWT. JSON cannot contain it.
const QUOTE: u8 = 1;

/// The provider's tokens for a session. The type has no `Debug`, so that no log can show them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SessionTokens {
    /// The refresh token.
    pub refresh: Option<String>,
    /// The access token, and the time until which it may be forwarded.
    pub access: Option<(String, Timestamp)>,
    /// The ID token, for a logout at the provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The number of renewals so far.
    #[serde(default)]
    pub serial: u64,
}

impl SessionTokens {
    /// Returns the access token, unless it is about to expire.
    pub(crate) fn current_access(&self) -> Option<&str> {
        let (token, until) = self.access.as_ref()?;
        (clock::now() < *until).then_some(token)
    }

    /// Returns the session's ID and the compressed tokens. Base64 would hide the repetitions in JWTs.
    fn packed(&self, session: Digest) -> Option<Vec<u8>> {
        static PART: LazyLock<Regex> =
            LazyLock::new(|| Regex::new("eyJ[A-Za-z0-9_-]+").expect("a valid pattern"));
        let text = serde_json::to_vec(self).ok()?;
        let text = PART.replace_all(&text, |part: &Captures<'_>| {
            match URL_SAFE_NO_PAD.decode(&part[0]) {
                Ok(decoded) if !decoded.contains(&QUOTE) => {
                    [&[QUOTE], &decoded[..], &[QUOTE]].concat()
                }
                _ => part[0].to_vec(),
            }
        });
        let mut encoder = DeflateEncoder::new(session.0.to_vec(), Compression::default());
        encoder.write_all(&text).ok()?;
        encoder.finish().ok()
    }

    fn unpacked(bytes: &[u8]) -> Option<(Digest, SessionTokens)> {
        let (session, compressed) = bytes.split_first_chunk()?;
        let mut quoted = Vec::new();
        DeflateDecoder::new(compressed)
            .read_to_end(&mut quoted)
            .ok()?;
        let mut text = String::new();
        for (index, part) in quoted.split(|byte| *byte == QUOTE).enumerate() {
            if index % 2 == 0 {
                text.push_str(str::from_utf8(part).ok()?);
            } else {
                URL_SAFE_NO_PAD.encode_string(part, &mut text);
            }
        }
        Some((Digest(*session), serde_json::from_str(&text).ok()?))
    }
}

impl Sessions<'_> {
    fn client_context(self) -> Digest {
        Digest::of_parts(
            [
                "tokens",
                self.host,
                self.policy.as_str(),
                &self.login.tokens.issuer,
                &self.login.client_id,
            ]
            .map(str::as_bytes),
        )
    }

    fn part_name(self, index: usize) -> String {
        format!("{}-{index}", self.cookie_name())
    }

    fn sealed_tokens(
        self,
        session: &Session,
        tokens: &SessionTokens,
    ) -> Result<String, SessionError> {
        if tokens.refresh.is_none() && tokens.access.is_none() && tokens.id.is_none() {
            return Ok(String::new());
        }
        let id = self.id_of(session);
        let both = self.table.login_key().zip(tokens.packed(id));
        let value = both
            .and_then(|(key, plain)| key.seal(&self.client_context().0, plain))
            .ok_or(SessionError::NoKey)?;
        // The dot marks the end, so that a part of earlier tokens is never appended.
        Ok(value + ".")
    }

    /// Returns the names and values of the cookies for the tokens that the policy needs.
    pub(super) fn token_cookies(
        self,
        session: &Session,
        tokens: &SessionTokens,
        session_bytes: usize,
    ) -> Result<Vec<(String, String)>, SessionError> {
        let login = self.login;
        let mut kept = tokens.clone();
        kept.refresh
            .take_if(|_| login.renewal.is_none() && !login.has_provider_logout);
        kept.access.take_if(|_| !login.forwards_access_token);
        kept.id.take_if(|_| !login.has_provider_logout);
        let mut value = self.sealed_tokens(session, &kept)?;
        if session_bytes + value.len() > SMALL_BYTES && kept.id.take().is_some() {
            value = self.sealed_tokens(session, &kept)?;
        }
        if value.len() > PARTS_MAX * PART_BYTES {
            return Err(SessionError::TokensTooLarge);
        }
        let parts = value.as_bytes().chunks(PART_BYTES).enumerate();
        Ok(parts
            .map(|(index, part)| {
                (
                    self.part_name(index),
                    String::from_utf8_lossy(part).into_owned(),
                )
            })
            .collect())
    }

    fn opened_tokens(self, context: Digest, headers: &HeaderMap) -> Option<Vec<u8>> {
        let mut value = Vec::new();
        (0..PARTS_MAX).find_map(|index| {
            value.extend_from_slice(cookie_values(headers, &self.part_name(index)).next()?);
            self.table
                .login_key()?
                .open(&context.0, value.strip_suffix(b".")?)
        })
    }

    /// Returns a request's tokens and the ID of their session, which may have become unreadable.
    pub fn any_tokens(self, headers: &HeaderMap) -> Option<(Digest, SessionTokens)> {
        SessionTokens::unpacked(&self.opened_tokens(self.client_context(), headers)?)
    }

    /// Returns the tokens of a request's session. Tokens that cannot be opened count as absent.
    pub fn tokens(self, session: &Session, headers: &HeaderMap) -> SessionTokens {
        let id = self.id_of(session);
        let own = self
            .any_tokens(headers)
            .filter(|(own, _)| *own == id)
            .map(|(_, tokens)| tokens);
        own.or_else(|| serde_json::from_slice(&self.opened_tokens(id, headers)?).ok())
            .unwrap_or_default()
    }
}
