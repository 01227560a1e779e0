//! Tests that real-world PEM layouts are accepted, and that errors report the correct line.

use std::sync::LazyLock;

use rcgen::{CertificateParams, KeyPair};

use super::*;

struct TestCertificate {
    certificate: String,
    key: String,
    der: CertificateDer<'static>,
}

fn self_signed_for(host: &str) -> TestCertificate {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec![host.to_owned()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    TestCertificate {
        certificate: certificate.pem().replace("\r\n", "\n"),
        key: key.serialize_pem(),
        der: certificate.der().clone(),
    }
}

static LEAF: LazyLock<TestCertificate> = LazyLock::new(|| self_signed_for("leaf.example"));
static CA: LazyLock<TestCertificate> = LazyLock::new(|| self_signed_for("ca.example"));

#[test]
fn all_certificates_are_read_from_every_layout() {
    let leaf = LEAF.certificate.trim_end();
    let ca = CA.certificate.trim_end();
    let both = format!("{leaf}\n{ca}\n");
    let indented = both
        .lines()
        .map(|line| format!("    {line}\n"))
        .collect::<String>();
    let spellings = [
        ("as it is", both.clone()),
        ("without a line end between them", format!("{leaf}{ca}")),
        ("with a byte order mark", format!("\u{feff}{both}")),
        (
            "with a byte order mark between them",
            format!("{leaf}\n\u{feff}{ca}"),
        ),
        (
            "with a byte order mark and no line end",
            format!("{leaf}\u{feff}{ca}"),
        ),
        ("CR LF", both.replace('\n', "\r\n")),
        ("CR", both.replace('\n', "\r")),
        ("indented", indented),
        (
            "with spaces at the ends of lines",
            both.replace('\n', "  \n"),
        ),
        (
            "each in one line",
            format!("{}\n{}", leaf.replace('\n', " "), ca.replace('\n', "")),
        ),
        (
            "behind text without a line end",
            format!("leaf:{leaf}\nissuer:{ca}"),
        ),
        (
            "openssl x509 -text",
            format!(
                "Certificate:\n    Data:\n        Version: 3 (0x2)\n{leaf}\nCertificate:\n    \
                 Data:\n{ca}\n"
            ),
        ),
        (
            "openssl pkcs12",
            format!(
                "Bag Attributes\n    localKeyID: 01 02\nsubject=CN = a\n{leaf}\nBag Attributes: \
                 <No Attributes>\n{ca}"
            ),
        ),
        (
            "beside a key",
            format!("{leaf}\n{}{ca}", LEAF.key.trim_end()),
        ),
        (
            "beside one that is commented out",
            format!(
                "{leaf}\n{}{ca}",
                self_signed_for("x")
                    .certificate
                    .lines()
                    .map(|line| format!("# {line}\n"))
                    .collect::<String>()
            ),
        ),
        (
            "beside other blocks",
            format!(
                "{leaf}\n-----BEGIN DH PARAMETERS-----\nnot read\n-----END DH \
                 PARAMETERS-----\n{ca}"
            ),
        ),
    ];
    for (spelling, text) in spellings {
        let read =
            certificates(text.as_bytes()).unwrap_or_else(|error| panic!("{spelling}: {error}"));
        assert_eq!(read, [LEAF.der.clone(), CA.der.clone()], "{spelling}");
    }
    assert_eq!(certificates(b"\xe9 is Latin-1\n"), Ok(vec![]));
}

#[test]
fn errors_name_the_line() {
    let leaf = LEAF.certificate.trim_end();
    let ca = CA.certificate.trim_end();
    let lines = leaf.lines().count();
    let half = |text: &str| {
        text.lines()
            .take(4)
            .map(|line| format!("{line}\n"))
            .collect::<String>()
    };
    let end = |text: &str| {
        text.lines()
            .skip(4)
            .map(|line| format!("{line}\n"))
            .collect::<String>()
    };
    let relabelled = |text: &str, label: &str| text.replace("CERTIFICATE", label);
    for (text, line, words) in [
        (
            half(leaf),
            1,
            "`BEGIN CERTIFICATE` has no `END CERTIFICATE`",
        ),
        (
            format!("{}{ca}", half(leaf)),
            1,
            "`BEGIN CERTIFICATE` has no `END CERTIFICATE`",
        ),
        (format!("{leaf}\n{}", half(ca)), lines + 1, "is truncated"),
        (
            format!("{leaf}\r\n\r\n{}", half(ca))
                .replace("\r\n", "\n")
                .replace('\n', "\r\n"),
            lines + 2,
            "is truncated",
        ),
        (
            format!("{}{ca}", end(leaf)),
            lines - 4,
            "this `END` has no `BEGIN`",
        ),
        (
            format!("{ca}\n{}", leaf.replacen("-----", "----", 1)),
            lines + 1,
            "five hyphens",
        ),
        (leaf.replacen("-----", "\u{2014}", 1), 1, "five hyphens"),
        (
            leaf.replacen("CERTIFICATE-----", "CERTIFICATE--", 1),
            1,
            "five hyphens",
        ),
        (
            leaf.replace("END CERTIFICATE", "END PRIVATE KEY"),
            lines,
            "`END PRIVATE KEY` does not match `BEGIN CERTIFICATE` on line 1",
        ),
        (leaf.replacen('\n', "\n\n!", 1), 3, "is not base64"),
        (leaf.replace('\n', "\\n"), 1, "written as `\\n`"),
        (
            leaf.replacen("MII", "M=I", 1),
            1,
            "its base64 data is incomplete",
        ),
        (
            format!("{leaf}\n{}", relabelled(ca, "TRUSTED CERTIFICATE")),
            lines + 1,
            "openssl x509",
        ),
        (relabelled(ca, "PKCS7"), 1, "openssl pkcs7 -print_certs"),
    ] {
        let error = certificates(text.as_bytes()).expect_err(words);
        assert!(
            error.line == line && error.problem.contains(words),
            "{error}\n  expected line {line}: {words}"
        );
    }
}

#[test]
fn utf16_is_read() {
    let text = "\u{feff}-----BEGIN X509 CRL-----\r\nAQID\r\n-----END X509 CRL-----\r\n";
    let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(blocks(&bytes, "X509 CRL").unwrap(), [[1, 2, 3]]);
}

#[test]
fn the_first_usable_key_is_read() {
    let key = LEAF.key.trim_end();
    let expected = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let encrypted = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END \
                     RSA PRIVATE KEY-----";
    for text in [
        key.to_owned(),
        format!("\u{feff}{key}"),
        key.replace('\n', "\r"),
        format!("{}{key}", LEAF.certificate.trim_end()),
        format!(
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----{key}"
        ),
        format!("{encrypted}\n{key}"),
    ] {
        assert_eq!(
            private_key(text.as_bytes()).unwrap().as_ref(),
            Some(&expected),
            "{text}"
        );
    }
    for text in ["", LEAF.certificate.as_str(), encrypted] {
        assert_eq!(private_key(text.as_bytes()), Ok(None), "{text}");
    }
    let secret = &key.lines().nth(1).unwrap()[..20];
    for text in [
        key.replacen("KEY-----\n", "KEY--", 1),
        key.replacen('\n', "!", 1),
        key.replace("-----END", "----END"),
    ] {
        let error = private_key(text.as_bytes()).unwrap_err().to_string();
        assert!(!error.contains(secret), "{error}");
    }
}

#[test]
fn an_ed25519_key_with_the_wrong_tag_for_its_public_key_is_usable() {
    use base64::Engine as _;
    let pair = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let parts: [&[u8]; 4] = [
        b"\x30\x53\x02\x01\x01",
        &pair.serialized_der()[5..48],
        b"\xa1\x23\x03\x21\x00",
        pair.public_key_raw(),
    ];
    let body = base64::engine::general_purpose::STANDARD.encode(parts.concat());
    let text = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
    let read = KeyPair::try_from(&private_key(text.as_bytes()).unwrap().unwrap());
    assert_eq!(read.unwrap().public_key_raw(), pair.public_key_raw());
}
