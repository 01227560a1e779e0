//! A sealing key and the subkeys derived from it.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Salt};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SecureRandom;
use zeroize::Zeroizing;

/// The length of a key, in bytes.
pub(super) const KEY_BYTES: usize = 32;

/// The length of a key ID in bytes, which is enough to distinguish a few keys.
const ID_BYTES: usize = 8;

/// The HKDF salt, which names the purpose of the derived keys and the version of the sealed format.
const SALT: &[u8] = b"raftgate secrets 1";

/// A cryptographic operation failed, or a sealed value is not authentic.
#[derive(Debug)]
pub(super) struct Failed;

impl From<aws_lc_rs::error::Unspecified> for Failed {
    fn from(_: aws_lc_rs::error::Unspecified) -> Failed {
        Failed
    }
}

/// The keys derived from a key file. The file's own bytes are not kept.
pub(super) struct Key {
    /// The key's ID in hexadecimal, which is not secret.
    pub(super) id: String,
    cipher: LessSafeKey,
    digest: hmac::Key,
}

/// The output length of an HKDF expansion.
struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl Key {
    /// Derives the ID, cipher key and digest key from the bytes of a key file.
    pub(super) fn derive(bytes: &[u8; KEY_BYTES]) -> Result<Key, Failed> {
        let root = Salt::new(HKDF_SHA256, SALT).extract(bytes);
        let derived = |purpose: &[u8], output: &mut [u8]| {
            root.expand(&[purpose], Length(output.len()))?.fill(output)
        };
        let mut id = [0; ID_BYTES];
        derived(b"id", &mut id)?;
        let mut material = Zeroizing::new([0; KEY_BYTES]);
        derived(b"seal", material.as_mut())?;
        let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, material.as_ref())?);
        derived(b"digest", material.as_mut())?;
        let digest = hmac::Key::new(hmac::HMAC_SHA256, material.as_ref());
        Ok(Key {
            id: hex::encode(id),
            cipher,
            digest,
        })
    }

    /// Returns the HMAC of `plain`, bound to the location `place`.
    pub(super) fn digest(&self, place: &[u8], plain: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.digest);
        context.update(&(place.len() as u64).to_le_bytes());
        context.update(place);
        context.update(plain);
        format!("hmac-sha256:{}", hex::encode(context.sign().as_ref()))
    }

    /// Encrypts `plain` and returns the nonce, ciphertext and tag.
    pub(super) fn seal(
        &self,
        random: &dyn SecureRandom,
        associated_data: &[u8],
        plain: &[u8],
    ) -> Result<Vec<u8>, Failed> {
        let mut nonce = [0; NONCE_LEN];
        random.fill(&mut nonce)?;
        // Allocate the full size up front, because a reallocation would leave plaintext in memory.
        let mut text = Vec::with_capacity(plain.len() + AES_256_GCM.tag_len());
        text.extend_from_slice(plain);
        self.cipher.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(associated_data),
            &mut text,
        )?;
        Ok([&nonce[..], &text].concat())
    }

    /// Decrypts `sealed`. Fails if it was modified or `associated_data` differs.
    pub(super) fn open(
        &self,
        associated_data: &[u8],
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Failed> {
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(Failed)?;
        let mut text = Zeroizing::new(text.to_vec());
        let length = self
            .cipher
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(associated_data),
                &mut text,
            )?
            .len();
        text.truncate(length);
        Ok(text)
    }
}
