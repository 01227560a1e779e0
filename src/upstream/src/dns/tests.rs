//! Tests lookups against scripted servers on loopback.

use std::net::TcpListener;

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::A;
use hickory_resolver::proto::rr::{RData, Record};
use hickory_resolver::system_conf::parse_resolv_conf;
use tokio_util::task::AbortOnDropHandle;

use super::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 7);

/// How a server handles queries for `my_app.one.test`. No other name exists.
#[derive(Debug, Clone, Copy)]
enum Script {
    Knows,
    /// Responds only after the next server has been queried.
    KnowsSlowly,
    Responds(ResponseCode),
    /// Fails the query for A records, and has no AAAA records.
    FailsIpv4,
    /// Ignores all queries.
    Silent,
}

use Script::{FailsIpv4, Knows, KnowsSlowly, Responds, Silent};

const ABSENT: Script = Responds(ResponseCode::NXDomain);
const FAILS: Script = Responds(ResponseCode::ServFail);
const REFUSES: Script = Responds(ResponseCode::Refused);

/// Starts a UDP server. For [`Silent`], its TCP port accepts connections but never responds. For
/// other scripts, the TCP port is closed.
async fn serve(script: Script) -> (SocketAddr, AbortOnDropHandle<()>) {
    let (socket, listener) = loop {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(socket) = tokio::net::UdpSocket::bind(listener.local_addr().unwrap()).await {
            break (socket, matches!(script, Silent).then_some(listener));
        }
    };
    let address = socket.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let _listener = listener;
        let mut buffer = [0; 1024];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let query = request.queries[0].clone();
            let mut response = Message::response(request.id, OpCode::Query);
            match script {
                Silent => continue,
                _ if query.name().to_ascii() != "my_app.one.test." => {
                    response.metadata.response_code = ResponseCode::NXDomain
                }
                Responds(code) => response.metadata.response_code = code,
                _ if query.query_type() != RecordType::A => {}
                FailsIpv4 => response.metadata.response_code = ResponseCode::ServFail,
                Knows | KnowsSlowly => {
                    if matches!(script, KnowsSlowly) {
                        tokio::time::sleep(Duration::from_millis(280)).await;
                    }
                    response.add_answer(Record::from_rdata(
                        query.name().clone(),
                        9,
                        RData::A(A(ADDRESS)),
                    ));
                }
            }
            response.add_query(query);
            socket
                .send_to(&response.to_vec().unwrap(), client)
                .await
                .unwrap();
        }
    });
    (address, AbortOnDropHandle::new(task))
}

fn resolver(settings: &str, servers: &[SocketAddr]) -> Resolver {
    let (config, options) =
        parse_resolv_conf(format!("nameserver 127.0.0.1\n{settings}\n")).unwrap();
    Resolver {
        servers: servers.to_vec(),
        ..Resolver::new(&config, &options, Hosts::default(), [None; 2])
    }
}

#[tokio::test(start_paused = true)]
async fn servers_are_tried_in_turn_and_errors_do_not_mean_not_found() {
    // The paused clock jumps to the next timer. This one lets the sockets be polled in between.
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let table: [(&[Script], &str); 12] = [
        (&[Knows], "found"),
        (&[ABSENT], "absent"),
        (&[FAILS], "failed"),
        (&[REFUSES], "failed"),
        (&[FailsIpv4], "failed"),
        (&[Silent, Knows], "found"),
        (&[REFUSES, Knows], "found"),
        (&[Silent, FAILS, Knows], "found"),
        (&[KnowsSlowly, ABSENT], "found"),
        (&[REFUSES, ABSENT], "absent"),
        (&[Silent, ABSENT], "absent"),
        (&[REFUSES, FAILS], "failed"),
    ];
    for (scripts, expected) in table {
        let running = futures_util::future::join_all(scripts.iter().copied().map(serve)).await;
        let servers: Vec<_> = running.iter().map(|(address, _)| *address).collect();
        let resolver = resolver(
            "search zero.test one.test two.test\noptions timeout:2",
            &servers,
        );
        for host in ["my_app", "my_app.one.test"] {
            let found = match resolver.look_up(host).await {
                Ok(resolved) if resolved.addresses == [ADDRESS] => "found",
                Err(LookupError::NotFound) => "absent",
                Err(LookupError::Failed(_)) => "failed",
                Ok(resolved) => panic!("{resolved:?}"),
            };
            assert_eq!(found, expected, "{host} at {scripts:?}");
        }
        let found = match RecordResolver::new(&servers)
            .unwrap()
            .addresses("my_app.one.test", false)
            .await
        {
            Ok(records) if records.found.is_empty() => "absent",
            Ok(_) => "found",
            Err(_) => "failed",
        };
        assert_eq!(found, expected, "records at {scripts:?}");
    }
}

#[test]
fn candidates_follow_the_search_list_and_ndots() {
    for (ndots, host, expected) in [
        (1, "a", "a.x.test. a.y.test. a."),
        (1, "a.b", "a.b. a.b.x.test. a.b.y.test."),
        (5, "a.b", "a.b.x.test. a.b.y.test. a.b."),
        (5, "a.b.", "a.b."),
    ] {
        let resolver = resolver(&format!("search x.test y.test\noptions ndots:{ndots}"), &[]);
        let resolver = Resolver {
            search: resolver.search[resolver.search.len() - 2..].to_vec(),
            ..resolver
        };
        assert_eq!(
            resolver
                .candidates(Name::from_utf8(host).unwrap())
                .iter()
                .join(" "),
            expected
        );
    }
}

#[tokio::test]
async fn both_resolvers_find_localhost() {
    let resolver = Resolver::from_system();
    assert!(!resolver.is_outdated());
    let found = resolver.look_up("localhost").await.unwrap();
    assert!(
        !found.addresses.is_empty() && found.addresses.iter().all(IpAddr::is_loopback),
        "{found:?}"
    );
    let found = look_up_by_system("localhost").await.unwrap();
    assert!(
        !found.is_empty() && found.iter().all(IpAddr::is_loopback),
        "{found:?}"
    );
}

#[test]
fn unroutable_addresses_are_removed_unless_none_would_remain() {
    let here = IpAddr::from(Ipv4Addr::LOCALHOST);
    // A reserved address, which usually has no route.
    let nowhere = IpAddr::from(Ipv4Addr::new(240, 0, 0, 1));
    let is_without_route = !has_route(nowhere);
    assert_eq!(
        routable(vec![here, nowhere]).len(),
        if is_without_route { 1 } else { 2 }
    );
    assert_eq!(routable(vec![nowhere]), [nowhere]);
}
