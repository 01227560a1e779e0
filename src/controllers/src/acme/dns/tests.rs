//! Tests the keys and the search for zones, with providers on loopback.

use std::io::Write as _;

use itertools::Itertools as _;
use raftgate_config::{AcmeConfig, AwsIdentity, Route53Identity};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::aws::Key;
use super::cloudflare::Cloudflare;
use super::route53::{Route53, named_key};
use crate::acme::http::Sender;

/// Starts a server that passes the text of each request to `respond`, and returns its URL.
async fn serve(respond: impl Fn(&str) -> (u16, String) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut request) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut request).await.unwrap() > 2 {}
            let length = request
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut body = (&mut stream).take(length.map_or(0, |length| length.parse().unwrap()));
            body.read_to_string(&mut request).await.unwrap();
            let (status, body) = respond(&request);
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    url
}

fn error(status: u16, code: &str) -> (u16, String) {
    (
        status,
        format!(
            "<ErrorResponse><Error><Code>{code}</Code><Message>No</Message></Error></\
             ErrorResponse>"
        ),
    )
}

#[tokio::test]
async fn an_identity_exchanges_its_current_token_for_a_key() {
    let url = serve(|request| {
        let form = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Arole&\
                    RoleSessionName=raftgate&WebIdentityToken=good";
        if request.starts_with("POST / ") && request.ends_with(form) {
            let fields = "<SessionToken>T</SessionToken><SecretAccessKey>S</\
                          SecretAccessKey><AccessKeyId>ID</AccessKeyId>";
            (
                200,
                format!(
                    "<AssumeRoleWithWebIdentityResponse><Credentials>{fields}</Credentials></\
                     AssumeRoleWithWebIdentityResponse>"
                ),
            )
        } else if request.starts_with("GET /v1/credentials ")
            && request.contains("authorization: good\r\n")
        {
            (
                200,
                r#"{"AccessKeyId": "ID", "SecretAccessKey": "S", "Token": "T"}"#.to_owned(),
            )
        } else {
            error(400, "InvalidIdentityToken")
        }
    })
    .await;
    let environment = |name: &str| match name {
        "AWS_ROLE_ARN" => Some("arn:role".to_owned()),
        "AWS_ENDPOINT_URL_STS" => Some(url.clone()),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI" => Some(format!("{url}/v1/credentials")),
        _ => None,
    };
    for (identity, refusal) in [
        (AwsIdentity::WebIdentity, "InvalidIdentityToken"),
        (AwsIdentity::PodIdentity, "400 Bad Request and no key"),
    ] {
        let key = async |token: Option<&str>, name| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            writeln!(file, "{}", token.unwrap_or_default()).unwrap();
            let token_file = token.map(|_| file.path().to_owned());
            let mut config = AcmeConfig::default();
            config.identities.insert(
                "own".to_owned(),
                Route53Identity {
                    identity,
                    token_file,
                    url: None,
                },
            );
            match named_key(&config, name, &environment, &Sender::for_tests()).await {
                Ok((key, _)) => format!("{} {} {}", key.id, *key.secret, *key.session.unwrap()),
                Err(failure) => failure.message,
            }
        };
        assert_eq!(key(Some("good"), "own").await, "ID S T");
        assert!(key(Some("old"), "own").await.contains(refusal));
        assert!(key(None, "own").await.contains(identity.token_variable()));
        // The environment alone enables nothing.
        assert!(
            key(Some("good"), "other")
                .await
                .contains("lacks `acme.route53.other`")
        );
    }
}

#[tokio::test]
async fn either_list_of_route_53_finds_the_closest_public_zone() {
    // They are in the order of their reversed labels, as Route 53 lists them.
    let zones = [
        ("example.test.", "PUBLIC", false),
        ("shop.example.test.", "PRIVATE", true),
        ("other.test.", "OTHER", false),
    ];
    for allowed in ["/hostedzonesbyname?", "/hostedzone "] {
        let url = serve(move |request| {
            let reversed = |name: &str| name.rsplit('.').join(".");
            let start = request
                .split_once("dnsname=")
                .map_or("", |(_, rest)| rest.split('&').next().unwrap());
            let listed = zones
                .iter()
                .filter(|(name, ..)| reversed(name) >= reversed(start));
            let mut listed = listed.map(|(name, id, is_private)| {
                format!(
                    "<HostedZone><Id>/hostedzone/{id}</Id><Name>{name}</\
                     Name><Config><PrivateZone>{is_private}</PrivateZone></Config></HostedZone>"
                )
            });
            match request.contains(allowed) {
                true => (
                    200,
                    format!("<HostedZones>{}</HostedZones>", listed.join("")),
                ),
                false => error(403, "AccessDenied"),
            }
        })
        .await;
        let key = Key::parse("aws_access_key_id=a\naws_secret_access_key=b").unwrap();
        let client = Route53 {
            sender: Sender::for_tests(),
            url,
            key,
            zone_id: None,
        };
        assert_eq!(
            client
                .zone("_acme-challenge.shop.example.test.")
                .await
                .unwrap(),
            "PUBLIC"
        );
        let unknown = client
            .zone("_acme-challenge.ample.test.")
            .await
            .unwrap_err();
        assert!(
            unknown.message.contains("no hosted zone contains"),
            "{unknown:?}"
        );
    }
}

#[tokio::test]
async fn cloudflare_finds_an_international_zone() {
    let url = serve(|request| {
        let zone = request
            .contains("name=b%C3%BCcher.test&")
            .then(|| serde_json::json!({"id": "Z", "name": "bücher.test"}));
        (
            200,
            serde_json::json!({"success": true, "result": Vec::from_iter(zone),
            "result_info": {"total_pages": 1}})
            .to_string(),
        )
    })
    .await;
    let client = Cloudflare {
        sender: Sender::for_tests(),
        url,
        token: "t".to_owned().into(),
        zone_id: None,
    };
    assert_eq!(
        client
            .zone("_acme-challenge.www.xn--bcher-kva.test")
            .await
            .unwrap(),
        "Z"
    );
}
