//! The text of an invitation, as an operator copies it to a new machine.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raftgate_model::Digest;

use crate::secrets::random_bytes;

const PREFIX: &str = "rgi_";
const CHECKSUM_BYTES: usize = 3;

/// The content of an invitation.
#[derive(Clone, PartialEq, Eq)]
pub struct InvitationCode {
    /// The hash of the cluster's CA.
    pub authority: Digest,
    /// The secret, of which the cluster stores only the hash.
    pub secret: [u8; 16],
    /// The peer addresses of members.
    pub addresses: Vec<String>,
}

/// The reason why a text is no invitation. It never quotes the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum InvitationCodeError {
    #[error(
        "this is no invitation, which begins with `rgi_`; create one with `raftgate cluster \
         invite`"
    )]
    Missing,
    #[error("the invitation is incomplete or damaged; copy all of it again")]
    Damaged,
}

impl InvitationCode {
    /// Creates an invitation with a random secret.
    pub fn new(authority: Digest, addresses: Vec<String>) -> io::Result<InvitationCode> {
        Ok(InvitationCode {
            authority,
            secret: random_bytes()?,
            addresses,
        })
    }

    /// Returns the ID and the hash under which the cluster stores `secret`.
    pub fn identify(secret: &[u8; 16]) -> (String, Digest) {
        let hash = Digest::of_parts([&secret[..]]);
        (hash.to_string()[..12].to_owned(), hash)
    }

    /// Returns the text, which contains the secret.
    pub fn text(&self) -> String {
        let mut bytes = [
            &self.authority.0[..],
            &self.secret,
            self.addresses.join(",").as_bytes(),
        ]
        .concat();
        bytes.extend_from_slice(&Digest::of_parts([&bytes[..]]).0[..CHECKSUM_BYTES]);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a pasted text, ignoring spaces, line breaks, quotes and the command around it.
    pub fn parse(text: &str) -> Result<InvitationCode, InvitationCodeError> {
        let text = text.replace(
            |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter),
            "",
        );
        let (_, encoded) = text
            .split_once(PREFIX)
            .ok_or(InvitationCodeError::Missing)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded.trim_end_matches("--service"));
        bytes
            .ok()
            .and_then(|bytes| InvitationCode::decode(&bytes))
            .ok_or(InvitationCodeError::Damaged)
    }

    fn decode(bytes: &[u8]) -> Option<InvitationCode> {
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (authority, rest) = content.split_first_chunk()?;
        let (secret, addresses) = rest.split_first_chunk()?;
        let addresses = str::from_utf8(addresses)
            .ok()?
            .split(',')
            .map(str::to_owned)
            .collect();
        Digest::of_parts([content])
            .0
            .starts_with(checksum)
            .then_some(InvitationCode {
                authority: Digest(*authority),
                secret: *secret,
                addresses,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pasted_invitation_works_and_a_truncated_one_never_does() {
        let ticket = InvitationCode {
            authority: Digest([7; 32]),
            secret: [9; 16],
            addresses: vec!["a:1".into(), "[::1]:2".into()],
        };
        let text = ticket.text();
        let (start, end) = text.split_at(30);
        let utf16 = text.chars().flat_map(|letter| [letter, '\0']).collect();
        for pasted in [
            format!("\u{feff} {start} \\\r\n\u{a0}{end}\n"),
            format!("“{text}”."),
            format!("raftgate cluster join {text} --service"),
            utf16,
        ] {
            assert!(
                InvitationCode::parse(&pasted) == Ok(ticket.clone()),
                "{pasted}"
            );
        }
        for length in PREFIX.len()..text.len() {
            assert_eq!(
                InvitationCode::parse(&text[..length]).err(),
                Some(InvitationCodeError::Damaged)
            );
        }
        assert_eq!(
            InvitationCode::parse(end).err(),
            Some(InvitationCodeError::Missing)
        );
        assert!(!raftgate_model::secret_text::masked(&text).contains(end));
    }
}
