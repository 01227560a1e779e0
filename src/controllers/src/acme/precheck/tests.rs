use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use hickory_proto::rr::rdata::{CAA, CNAME, SOA};
use http::Response;
use raftgate_model::spec::ServerAddress;
use raftgate_upstream::dns::{LookupError, Records};

use super::*;

/// A resolver with these records, which are separated by `|`. The value `!` fails a lookup.
struct Zone(String);

impl RecordSource for Zone {
    async fn query(&self, name: Name, kind: RecordType) -> Result<Records<RData>, LookupError> {
        let (mut name, mut found) = (plain(&name), Vec::new());
        let values = |name: &str, kind: RecordType| {
            let start = format!("{name} {kind} ");
            Vec::from_iter(
                self.0
                    .split('|')
                    .filter_map(|line| line.strip_prefix(&start)),
            )
        };
        while let Some(target) = values(&name, RecordType::CNAME).pop() {
            found.push(RData::CNAME(CNAME(target.parse().unwrap())));
            name = target.to_owned();
        }
        for value in values(&name, kind) {
            found.push(match kind {
                _ if value == "!" => return Err(LookupError::Failed("SERVFAIL".to_owned())),
                RecordType::SOA => RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 1)),
                RecordType::CAA => {
                    let (tag, value) = value.split_once(' ').unwrap();
                    let mut record = CAA::new_issue(tag == "critical", None, Vec::new());
                    (record.tag, record.value) = (tag.to_owned(), value.into());
                    RData::CAA(record)
                }
                _ => value.parse::<std::net::IpAddr>().unwrap().into(),
            });
        }
        Ok(Records {
            found,
            ttl: Duration::ZERO,
        })
    }
}

/// The servers of a test, by their addresses.
struct Servers;

impl Web for Servers {
    fn can_reach(&self, address: IpAddr) -> bool {
        address.is_ipv4()
    }

    async fn get(
        &self,
        server: &ServerAddress,
        address: IpAddr,
        path: &str,
    ) -> Option<Response<Bytes>> {
        let redirect = |url: String| Response::builder().status(301).header("location", url);
        let head = match (address.to_string().as_str(), server.is_tls) {
            ("10.1.0.2", false) => redirect(format!("https://{}{path}", server.host)),
            ("10.1.0.3", _) => redirect(format!("http://other.a.com{path}")),
            ("10.1.0.4", _) => redirect("http://other.a.com/admin".to_owned()),
            ("10.1.0.5", _) => redirect(format!("http://other.a.com:9081{path}")),
            ("10.1.0.6", _) => redirect(format!("http://{}{path}", server.host)),
            ("10.1.0.7", _) => return Some(Response::new(path.to_owned().into())),
            ("10.1.0.1" | "10.1.0.2" | "169.254.0.1", _) => {
                return Some(Response::new("proof\n".into()));
            }
            _ => return None,
        };
        head.body(Bytes::new()).ok()
    }
}

#[tokio::test]
async fn a_foreign_address_passes_if_a_request_reaches_the_cluster_through_it() {
    for (case, addresses, passes) in [
        ("a CDN", "A 10.1.0.1", true),
        ("one with IPv6", "A 10.1.0.1|w.a.com AAAA fd00::1", true),
        ("a redirect to HTTPS", "A 10.1.0.2", true),
        ("a redirect to another host", "A 10.1.0.3", true),
        (
            "a stale second address",
            "A 10.1.0.1|w.a.com A 10.9.9.9",
            false,
        ),
        ("a redirect to another path", "A 10.1.0.4", false),
        ("a redirect to another port", "A 10.1.0.5", false),
        ("a loop", "A 10.1.0.6", false),
        ("a page that shows its path", "A 10.1.0.7", false),
        ("a link-local address", "A 169.254.0.1", false),
        (
            "a public cluster",
            "A 10.1.0.1|edge.us A 203.0.113.1",
            false,
        ),
    ] {
        let zone = format!("other.a.com A 10.1.0.1|w.a.com {addresses}");
        let found = result("w.a.com", ChallengeKind::Http, &zone).await;
        assert_eq!(found == "passes", passes, "{case}: {found}");
    }
    let without_http = result("w.a.com", ChallengeKind::TlsAlpn, "w.a.com A 10.1.0.1").await;
    assert_ne!(without_http, "passes");
}

async fn result(host: &str, challenge: ChallengeKind, zone: &str) -> String {
    let points_to = PointsTo {
        names: vec!["edge.us".to_owned()],
        ..PointsTo::default()
    };
    let order = Order {
        host,
        points_to: &points_to,
        challenges: &[challenge],
        account: Some("https://ca/1".into()),
    };
    let zone = Zone(format!("edge.us A 10.0.0.1|edge.us A 10.0.0.2|{zone}"));
    let mut stored = probe::new_challenge(host);
    stored.key_authorization = "proof".to_owned();
    let probe = Probe {
        challenge: &stored,
        web: &Servers,
    };
    let identities = async || vec!["ca.test".to_owned()];
    match order.check(&Dns(&zone), Some(probe), identities).await.1 {
        None => "passes".to_owned(),
        Some(fault) if fault.is_own => format!("own: {}", fault.error.unwrap()),
        Some(fault) => format!(
            "{} {:?}",
            fault.message,
            Vec::from_iter(fault.found.iter().map(DnsRecord::to_string))
        ),
    }
}

#[tokio::test]
async fn all_addresses_must_lead_to_the_cluster() {
    for (host, zone, expected) in [
        ("w.a.com", "w.a.com A 10.0.0.2", "passes"),
        (
            "w.a.com",
            "w.a.com CNAME x.b.com|x.b.com CNAME EDGE.us|EDGE.us A 10.9.9.9",
            "passes",
        ),
        (
            "w.a.com",
            "",
            "w.a.com has no address. Set CNAME edge.us. []",
        ),
        ("a.com", "", "Set A 10.0.0.1 and A 10.0.0.2. []"),
        (
            "a.co.uk",
            "a.co.uk SOA x",
            "Set A 10.0.0.1 and A 10.0.0.2. []",
        ),
        (
            "w.a.com",
            "w.a.com A 10.0.0.1|w.a.com AAAA fd00::1",
            "leads to fd00::1, where this service does not run",
        ),
        (
            "w.a.com",
            "w.a.com A 10.0.0.1|w.a.com A 10.9.9.9",
            r#"["w.a.com A 10.0.0.1", "w.a.com A 10.9.9.9"]"#,
        ),
        (
            "w.a.com",
            "w.a.com CNAME edge.us.a.com",
            "is an alias of edge.us.a.com, which has no address",
        ),
        (
            "w.a.com",
            "w.a.com CNAME cdn.net|cdn.net A 10.9.9.9",
            r#"["w.a.com CNAME cdn.net"]"#,
        ),
        (
            "w.a.com",
            "w.a.com A 10.0.0.1|w.a.com AAAA !",
            "fail to return its AAAA records",
        ),
        (
            "w.a.com",
            "w.a.com A !| NS !",
            "fail to return its A records",
        ),
        (
            "w.a.com",
            "a.com CAA issue other.test",
            "Set CNAME edge.us. The CAA records of a.com",
        ),
        (
            "w.a.com",
            "w.a.com A !| NS !|com SOA !",
            "own: cannot look up w.a.com A: SERVFAIL; check `routes.resolvers`",
        ),
        (
            "w.a.com",
            "w.a.com A 10.0.0.1|edge.us AAAA !",
            "own: cannot look up edge.us AAAA",
        ),
    ] {
        let found = result(host, ChallengeKind::Http, zone).await;
        assert!(found.contains(expected), "{zone}: {found}");
    }
}

#[tokio::test]
async fn the_closest_caa_records_must_allow_the_order() {
    let refused = r#"Add CAA 0 issue "ca.test""#;
    for (host, zone, expected) in [
        ("w.a.com", "", "passes"),
        ("w.a.com", "a.com CAA issue other.test", refused),
        ("w.a.com", "a.com CAA issue ;", refused),
        (
            "w.a.com",
            "a.com CAA issue other.test|a.com CAA ISSUE  CA.test ; policy=x",
            "passes",
        ),
        (
            "w.a.com",
            "a.com CAA issue other.test|w.a.com CAA iodef mailto:x",
            "passes",
        ),
        (
            "w.a.com",
            "w.a.com CNAME x.b.com|x.b.com CAA issue other.test",
            "records of x.b.com",
        ),
        (
            "w.a.com",
            "w.a.com CNAME x.b.com|b.com CAA issue other.test",
            "passes",
        ),
        ("w.a.com", "a.com CAA issuewild other.test", "passes"),
        (
            "*.a.com",
            "a.com CAA issuewild other.test|a.com CAA issue ca.test",
            "Add CAA 0 issuewild",
        ),
        ("*.a.com", "a.com CAA issue other.test", refused),
        (
            "w.a.com",
            "a.com CAA issue ca.test; accounturi=https://ca/1",
            "passes",
        ),
        (
            "w.a.com",
            "a.com CAA issue ca.test; accounturi=https://ca/2",
            "Remove `accounturi`",
        ),
        (
            "w.a.com",
            "a.com CAA issue ca.test; validationmethods=http-01,dns-01",
            "passes",
        ),
        (
            "w.a.com",
            "a.com CAA issue ca.test; validationmethods=http-01",
            "Remove `accounturi`",
        ),
        (
            "w.a.com",
            "a.com CAA issue ca.test|a.com CAA critical x",
            "Remove the one with the tag",
        ),
        ("w.a.com", "a.com CAA !", "fail to return its CAA records"),
    ] {
        let found = result(host, ChallengeKind::Dns, zone).await;
        assert!(found.contains(expected), "{zone}: {found}");
    }
}
