//! Reads access keys of AWS, and signs requests with them (Signature Version 4).

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use http::Request;
use http::header::InvalidHeaderValue;
use itertools::Itertools as _;
use raftgate_identity::tls::acme::hmac_sha256;
use raftgate_model::Timestamp;
use raftgate_model::header_value;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

pub(super) struct Key {
    pub(super) id: String,
    pub(super) secret: Zeroizing<String>,
    /// The token of a temporary key.
    pub(super) session: Option<Zeroizing<String>>,
}

impl Key {
    /// Reads the JSON of a `credential_process`, or of the agent for containers.
    pub(super) fn of_json(json: &[u8]) -> Option<Key> {
        let fields: Value = serde_json::from_slice(json).ok()?;
        let get =
            |name: &str| Some(fields[name].as_str()?.to_owned()).filter(|text| !text.is_empty());
        Some(Key {
            id: get("AccessKeyId")?,
            secret: get("SecretAccessKey")?.into(),
            session: get("SessionToken")
                .or_else(|| get("Token"))
                .map(Zeroizing::new),
        })
    }

    /// Parses a credentials file, an environment file or JSON. Of several profiles, `default` is used.
    pub(super) fn parse(text: &str) -> Option<Key> {
        if text.starts_with('{') {
            return Key::of_json(text.as_bytes());
        }
        let mut profiles = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut profile = "default";
        for line in text
            .lines()
            .map(str::trim)
            .filter(|it| !it.starts_with(['#', ';']))
        {
            if let Some(header) = line.strip_prefix('[') {
                profile = header.trim_end_matches(']').trim();
            } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
                let value = value.trim().trim_matches(['"', '\'']);
                let values = profiles.entry(profile).or_default();
                values.insert(name.trim().to_ascii_lowercase(), value);
            }
        }
        let values = profiles
            .get("default")
            .or(profiles.values().exactly_one().ok())?;
        let get = |name: &str| Some((*values.get(name)?).to_owned()).filter(|it| !it.is_empty());
        Some(Key {
            id: get("aws_access_key_id")?,
            secret: get("aws_secret_access_key")?.into(),
            session: get("aws_session_token").map(Zeroizing::new),
        })
    }

    /// Signs a request to Route 53. Its URL must be absolute, with sorted and encoded parameters.
    pub(super) fn sign(
        &self,
        request: &mut Request<Bytes>,
        now: SystemTime,
    ) -> Result<(), InvalidHeaderValue> {
        let url = request.uri().clone();
        let host = url.authority().map_or("", |it| it.as_str());
        let time = Timestamp::of(now).rfc3339();
        let time = time.replace(['-', ':'], "");
        let mut headers = vec![("host", host), ("x-amz-date", time.as_str())];
        headers.extend(
            self.session
                .iter()
                .map(|it| ("x-amz-security-token", it.as_str())),
        );
        let names = headers.iter().map(|(name, _)| name).join(";");
        let canonical = format!(
            "{}\n{}\n{}\n{}\n{names}\n{}",
            request.method(),
            url.path(),
            url.query().unwrap_or_default(),
            headers
                .iter()
                .map(|(name, value)| format!("{name}:{value}\n"))
                .join(""),
            hex::encode(Sha256::digest(request.body())),
        );
        let day = time.split('T').next().unwrap_or_default();
        let scope = format!("{day}/{}/route53/aws4_request", region(host));
        let text = format!(
            "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
            hex::encode(Sha256::digest(canonical))
        );
        let mut key = Zeroizing::new(format!("AWS4{}", *self.secret).into_bytes());
        for part in scope.split('/') {
            key = hmac_sha256(&key, part).into();
        }
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}",
            self.id,
            hex::encode(hmac_sha256(&key, &text))
        );
        headers.push(("authorization", &authorization));
        for (name, value) in headers {
            request.headers_mut().insert(name, header_value(value)?);
        }
        Ok(())
    }
}

/// Returns the one region in which a partition of AWS runs Route 53.
fn region(host: &str) -> &'static str {
    if host.ends_with(".amazonaws.com.cn") {
        "cn-northwest-1"
    } else if host.ends_with(".us-gov.amazonaws.com") {
        "us-gov-west-1"
    } else {
        "us-east-1"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_equals_that_of_botocore() {
        let key = "aws_access_key_id=AKID\naws_secret_access_key=secret\naws_session_token=session";
        let path = "/2013-04-01/hostedzone/Z1/rrset?maxitems=1&name=a%2Ab.example.";
        let request = Request::post(format!("https://route53.amazonaws.com{path}"));
        let mut request = request.body(Bytes::from("<a/>")).unwrap();
        let now = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_767_323_045);
        Key::parse(key).unwrap().sign(&mut request, now).unwrap();
        let signature = "=ebe3612aba2d2010f3a8bfab8fc9378fab6c18ab39ad2dc0dff168fdc9603ba4";
        assert!(
            request.headers()["authorization"]
                .to_str()
                .unwrap()
                .ends_with(signature)
        );
    }

    #[test]
    fn a_file_has_one_usable_key_or_none() {
        let entry = |id| format!("aws_access_key_id = {id}\r\naws_secret_access_key = s/=\r\n");
        for (text, expected) in [
            (
                format!("[a]\n{}[default]\n{}", entry("A"), entry("D")),
                Some("D"),
            ),
            (format!("# a = b\n[a]\n{}", entry("A")), Some("A")),
            (format!("[a]\n{}[b]\n{}", entry("A"), entry("B")), None),
            (
                "export AWS_ACCESS_KEY_ID='E'\nAWS_SECRET_ACCESS_KEY=\"s/=\"".to_owned(),
                Some("E"),
            ),
            (entry(""), None),
            (
                r#"{"Version": 1, "AccessKeyId": "J", "SecretAccessKey": "s/="}"#.to_owned(),
                Some("J"),
            ),
            ("[default]\ncredential_process = /bin/true".to_owned(), None),
        ] {
            let key = Key::parse(&text);
            assert_eq!(key.as_ref().map(|it| it.id.as_str()), expected, "{text}");
            assert!(key.iter().all(|it| *it.secret == "s/="));
        }
    }
}
