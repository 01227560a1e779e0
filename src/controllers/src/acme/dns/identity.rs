//! Obtains temporary keys of AWS for an `identity` in the node's file.
//!
//! EKS describes an identity in the pod's environment variables. They are read only for an entry that
//! asks for them, so a resource cannot use the node's role by itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Response};
use http_body_util::Full;
use raftgate_config::{AwsIdentity, Route53Identity};
use raftgate_model::acme::api_url;
use raftgate_model::spec::ServerAddress;
use roxmltree::Document;
use zeroize::Zeroizing;

use super::aws::Key;
use super::route53::text;
use super::{encoded, read_secret};
use crate::acme::http::Sender;

/// The addresses of the agent of EKS Pod Identity, which has no TLS.
const AGENTS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
];
const AGENT_VARIABLE: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";

/// A lookup of environment variables.
pub(super) type Environment<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Returns new keys, or the reason why there are none.
pub(super) async fn key(
    entry: &Route53Identity,
    environment: Environment<'_>,
    sender: &Sender,
) -> Result<Key, String> {
    let variable = entry.identity.token_variable();
    let file = entry.token_file.clone().ok_or_else(|| missing(variable))?;
    let token = read_secret(file).await;
    let token =
        token.map_err(|error| format!("the leader cannot read the file in {variable}: {error}"))?;
    let request = match entry.identity {
        AwsIdentity::WebIdentity => request_to_sts(&token, environment)?,
        AwsIdentity::PodIdentity => request_to_agent(&token, environment)?,
    };
    let response = sender.send(request, |_| true).await?;
    match entry.identity {
        AwsIdentity::WebIdentity => key_from_sts(&response),
        AwsIdentity::PodIdentity => Key::of_json(response.body()).ok_or_else(|| {
            let status = response.status();
            // A successful response may contain a part of a key.
            let body = String::from_utf8_lossy(response.body());
            let reason = if status.is_success() { "" } else { body.trim() };
            format!(
                "the agent responded with {status} and no key ({reason:.200}); check the pod \
                 identity association"
            )
        }),
    }
}

fn missing(variable: &str) -> String {
    format!(
        "the leader's environment lacks {variable}; give the voters' service account a role, and \
         restart them"
    )
}

fn request_to_sts(
    token: &str,
    environment: Environment<'_>,
) -> Result<Request<Full<Bytes>>, String> {
    let role = environment("AWS_ROLE_ARN").ok_or_else(|| missing("AWS_ROLE_ARN"))?;
    let region = environment("AWS_REGION").or_else(|| environment("AWS_DEFAULT_REGION"));
    let url = environment("AWS_ENDPOINT_URL_STS").unwrap_or_else(|| match region {
        Some(region) if region.starts_with("cn-") => {
            format!("https://sts.{region}.amazonaws.com.cn")
        }
        Some(region) => format!("https://sts.{region}.amazonaws.com"),
        None => "https://sts.amazonaws.com".to_owned(),
    });
    let url = api_url(&url).map_err(|problem| format!("the URL of STS {problem}"))?;
    let body = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={}&RoleSessionName=raftgate&\
         WebIdentityToken={}",
        encoded(&role),
        encoded(token)
    );
    let request =
        Request::post(url + "/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    request.body(body.into()).map_err(|error| error.to_string())
}

fn key_from_sts(response: &Response<Bytes>) -> Result<Key, String> {
    let (status, body) = (response.status(), String::from_utf8_lossy(response.body()));
    let document =
        Document::parse(&body).map_err(|_| format!("STS responded with {status} and no XML"))?;
    let get = |name| text(document.root(), name).to_owned();
    if get("SecretAccessKey").is_empty() {
        return Err(format!(
            "STS responded with {status}: {}: {}",
            get("Code"),
            get("Message")
        ));
    }
    Ok(Key {
        id: get("AccessKeyId"),
        secret: get("SecretAccessKey").into(),
        session: Some(Zeroizing::new(get("SessionToken"))),
    })
}

fn request_to_agent(
    token: &str,
    environment: Environment<'_>,
) -> Result<Request<Full<Bytes>>, String> {
    let url = environment(AGENT_VARIABLE).ok_or_else(|| missing(AGENT_VARIABLE))?;
    let server = url.parse().ok().and_then(|url| ServerAddress::of_url(&url));
    let is_agent =
        |server: &ServerAddress| server.host.parse().is_ok_and(|ip| AGENTS.contains(&ip));
    if !server.is_some_and(|server| server.is_private() || is_agent(&server)) {
        return Err(format!(
            "{AGENT_VARIABLE} must have HTTPS, loopback or the agent's address"
        ));
    }
    let request = Request::get(url)
        .header(AUTHORIZATION, token)
        .body(Full::default());
    request.map_err(|_| "the token is not valid in a header".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_goes_only_to_aws_or_over_a_safe_connection() {
        let url = |request: Result<Request<Full<Bytes>>, String>| {
            request.ok().map(|it| it.uri().to_string())
        };
        for (name, value, expected) in [
            (
                "AWS_REGION",
                "eu-west-1",
                Some("https://sts.eu-west-1.amazonaws.com/"),
            ),
            (
                "AWS_DEFAULT_REGION",
                "cn-north-1",
                Some("https://sts.cn-north-1.amazonaws.com.cn/"),
            ),
            ("AWS_ENDPOINT_URL_STS", "http://sts.test", None),
        ] {
            let environment = |wanted: &str| {
                (wanted == name || wanted == "AWS_ROLE_ARN").then(|| value.to_owned())
            };
            assert_eq!(url(request_to_sts("t", &environment)).as_deref(), expected);
        }
        for (address, is_allowed) in [
            ("169.254.170.23", true),
            ("[fd00:ec2::23]", true),
            ("192.0.2.1", false),
        ] {
            let environment = |_: &str| Some(format!("http://{address}/v1/credentials"));
            assert_eq!(
                request_to_agent("t", &environment).is_ok(),
                is_allowed,
                "{address}"
            );
        }
    }
}
