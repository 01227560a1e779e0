//! Verifies a password against a hash in one of the formats of `htpasswd`.
//!
//! Consumers have bcrypt hashes. The other formats come only from the Secrets of Ingresses, whose
//! controller limits their rounds.

use md5::{Digest as _, Md5};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};

/// A hash against which the passwords of unknown users are checked, to equalize timing.
pub(super) const DUMMY_HASH: &str = "$2b$10$abcdefghijklmnopqrstuuJ5jw0qE1kVqgHqE3uZr2Cq0aY1x3n5K";
/// The longest password for formats other than bcrypt, whose work grows with the length.
const PASSWORD_BYTES_MAX: usize = 256;

/// Returns true if `password` matches `hash`. This takes tens of milliseconds.
pub(super) fn verify(password: &[u8], hash: &str) -> bool {
    let is_correct = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2x" | "2y", ..] => {
            return bcrypt::verify(password, hash).unwrap_or(false);
        }
        _ if password.len() > PASSWORD_BYTES_MAX => false,
        ["", format @ ("1" | "apr1"), salt, digest] => {
            let own = md5_crypt(password, format, salt.as_bytes());
            aws_lc_rs::constant_time::verify_slices_are_equal(&own, digest.as_bytes()).is_ok()
        }
        ["", "5" | "6", ..] => ShaCrypt::default().verify_password(password, hash).is_ok(),
        _ => false,
    };
    if !is_correct {
        // A quick refusal would reveal that the user exists.
        let _ = std::hint::black_box(bcrypt::verify(password, DUMMY_HASH));
    }
    is_correct
}

/// Returns the last part of an MD5-crypt hash. Apache's variant differs only in the name of the format.
fn md5_crypt(password: &[u8], format: &str, salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let alternate = Md5::digest([password, salt, password].concat());
    let mut first = [password, format!("${format}$").as_bytes(), salt].concat();
    first.extend(alternate.iter().cycle().take(password.len()));
    let bits = (0..usize::BITS - password.len().leading_zeros()).map(|at| password.len() >> at & 1);
    first.extend(bits.map(|bit| if bit == 1 { 0 } else { password[0] }));
    let mut digest = Md5::digest(first);
    for round in 0..1000 {
        let (start, end) = if round % 2 == 1 {
            (password, &digest[..])
        } else {
            (&digest[..], password)
        };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        digest = Md5::digest([start, salt, middle, end].concat());
    }
    // The text is a little-endian number in base 64.
    let number = u128::from_le_bytes(ORDER.map(|at| digest[at]));
    (0..22)
        .map(|at| ALPHABET[(number >> (6 * at) & 63) as usize])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are from `openssl passwd`.
    #[test]
    fn each_format_accepts_only_its_password() {
        let long = "a password that is longer than two digests: äöü";
        for (password, hash) in [
            ("pw", "$apr1$7DJ4w.JC$0sFqbJZVcMbOPtELOeHcg1"),
            (long, "$apr1$yisivn/U$/cTuqAyQ4npHASugVJx5i0"),
            ("", "$apr1$axD5/gxI$DEyuVbSJLurn7JjoHGjg6."),
            ("pw", "$1$IK.zXuAz$CdtPcEzuu3ZWz81y3X1Rc."),
            (
                "pw",
                "$5$DdERip.ViPHimyOY$hioVtsUpGjKomWXLxCrcANan9TWu.v0fhi8Ae9OWNG9",
            ),
            (
                long,
                "$6$/SQpxwgOYsOrgTtw$P6lTE1HopbNk4keOUeNqBod.xTSlADiRMf5RFo/\
                 whf3pfo.p3bjEOlLfBPpYbVkt6HAwXBh09VB7pkGFnwf4e0",
            ),
            (
                "pw",
                "$6$rounds=1000$short$Uc3IlbBEPPoEOusGE9MtL30TIeJTQI3UQplFz1Wo9aVBm3ARPHGtAOxyvhmk\
                 UnxygF9UN.fpY687G96gIeS86.",
            ),
        ] {
            assert!(verify(password.as_bytes(), hash), "{hash}");
            assert!(!verify(b"other", hash), "{hash}");
        }
        assert!(!verify(b"pw", "pw") && !verify(b"", "$apr1$$"));
    }
}
