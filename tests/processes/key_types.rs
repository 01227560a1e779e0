//! Tests which keys are accepted. Members of older versions must accept the same ones.

use crate::harness::{Backend, Cluster};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and openssl"]
async fn a_certificate_needs_a_key_that_every_version_can_use() {
    let cluster = Cluster::start_single("").await;
    for (key, is_accepted) in [
        ("rsa:2048", true),
        ("ec -pkeyopt ec_paramgen_curve:P-384", true),
        ("ed25519", true),
        ("rsa:1024", false),
        ("rsa:2560", false),
        ("rsa:2048 -pkeyopt rsa_keygen_pubexp:3", false),
        (
            "ec -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:explicit",
            false,
        ),
        ("ec -pkeyopt ec_paramgen_curve:P-521", false),
    ] {
        let script = format!(
            "openssl req -x509 -nodes -newkey {key} -keyout k.pem -out c.pem -subj /CN=a \
                 -addext subjectAltName=DNS:a.test 2>/dev/null
             raftgate certificate set a --cert c.pem --key k.pem"
        );
        match is_accepted {
            true => cluster.expect(&script, 0, &["!cannot be used"]).await,
            false => cluster.expect(&script, 1, &["cannot be used"]).await,
        }
    }
    for (form, code) in [("", 0), ("-no_public", 1), ("-conv_form compressed", 1)] {
        let script = format!(
            "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout k.pem \
                 -out c.pem -subj /CN=a -addext subjectAltName=DNS:a.test 2>/dev/null
             openssl ec -in k.pem {form} -out other.pem || exit 9
             raftgate certificate set a --cert c.pem --key other.pem"
        );
        cluster.expect(&script, code, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl and openssl"]
async fn a_token_key_may_lack_its_top_bit_but_not_a_byte() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("backend").await;
    let address = &backend.address;
    for (bits, status) in [(2047, "status 200"), (2040, "status 503")] {
        let script = format!(
            r#"encoded() {{ basenc --base64url -w0 | tr -d =; }}
            openssl genrsa -out k.pem {bits} 2>/dev/null
            n=$(openssl rsa -in k.pem -noout -modulus | cut -d= -f2 | basenc --base16 -d | encoded)
            raftgate apply --wait -f - <<END
{{kind: Policy, name: p, spec: {{listeners: ["*"], authentication: {{jwt: [
  {{issuer: i, audiences: [a], keys: {{keys: [{{kty: RSA, n: $n, e: AQAB}}]}}}}]}}}}}}
END
            raftgate route set r --to {address} --wait
            text=$(echo '{{"alg":"RS256"}}' | encoded).$(echo '{{"iss":"i","aud":"a","exp":9999999999}}' | encoded)
            token=$text.$(printf %s $text | openssl dgst -sha256 -sign k.pem | encoded)
            curl -so /dev/null -w 'status %{{http_code}}\n' -H "Authorization: Bearer $token" $PROXY"#
        );
        cluster.expect(&script, 0, &[status]).await;
    }
}
