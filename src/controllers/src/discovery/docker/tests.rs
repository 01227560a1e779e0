//! Tests labels and addresses. `tests/processes/docker.rs` has the whole way to a response.

use raftgate_model::docker::Container;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::address::Machine;
use super::engine::Event;
use super::labels::{describe, is_temporary};
use super::listed::Listed;

/// Returns the recorded container `site-shop-1` with further labels, and with replaced fields.
fn listed(labels: Value, fields: Value) -> Listed {
    let mut entry: Value = serde_json::from_str(include_str!(
        "../../../../../tests/fixtures/docker-container.json"
    ))
    .unwrap();
    entry["Labels"]
        .as_object_mut()
        .unwrap()
        .extend(labels.as_object().unwrap().clone());
    entry
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    Listed::read(&entry)
}

/// Returns a single node outside a container, which reaches every network.
fn alone() -> Machine<'static> {
    Machine {
        node: 1,
        host: None,
        shared_networks: &[],
        containers: &[],
        own: None,
        engine_host: None,
        is_podman: false,
        is_on_link: |_| true,
    }
}

fn labelled(labels: Value) -> Container {
    describe(&listed(labels, json!({})), &alone())
}

#[test]
fn labels_work_as_people_type_them() {
    let clean = labelled(
        json!({"raftgate.host": "a.test,b.test", "raftgate.policies": "x,y", "raftgate.path": "/api",
            "raftgate.strip-prefix": "true"}),
    );
    assert_eq!(
        (clean.hosts.len(), clean.service.as_str(), &clean.fault),
        (2, "site-shop", &None)
    );
    for hosts in [
        "A.Test, b.test.",
        "\"a.test, b.test\"",
        "['a.test', `b.test`]",
        "a.test\nb.test,\r\n",
    ] {
        let typed = json!({"raftgate.host": hosts, "RAFTGATE.Policies ": " X, y", "raftgate.path":
            "'%61pi/'", "raftgate.strip-prefix": "True"});
        assert_eq!(labelled(typed), clean, "{hosts}");
    }
}

#[test]
fn a_mistake_in_a_label_withholds_the_address() {
    for (key, value, part) in [
        (
            "raftgate.polices",
            "x",
            "did you mean \"raftgate.policies\"",
        ),
        ("raftgate_policies", "x", "is unknown"),
        ("raftgate.policies: x", "", "is unknown"),
        ("raftgate.policies", "", "needs a value"),
        ("RAFTGATE.HOST", "other.test", "two spellings"),
        ("raftgate.host", "https://a.test", "names such as"),
        ("raftgate.host", "*.a.test", "names such as"),
        ("raftgate.path", "/api/*", "one prefix"),
        ("raftgate.port", "8080:80", "own port"),
    ] {
        let container = labelled(json!({key: value}));
        assert!(
            container.address.is_none()
                && container
                    .fault
                    .as_ref()
                    .is_some_and(|fault| fault.contains(part)),
            "{container:?}"
        );
    }
}

#[test]
fn only_a_running_and_healthy_container_is_ready() {
    for (fields, is_ready) in [
        (json!({"Status": "Up 3 seconds (healthy)"}), true),
        (
            json!({"Health": {"Status": "none"}, "Ports": null, "Labels": null}),
            true,
        ),
        (json!({"Status": "Up 1 second (health: starting)"}), false),
        (json!({"Status": "Up 3 minutes (unhealthy)"}), false),
        (json!({"Health": {"Status": "starting"}}), false),
        (json!({"State": "paused"}), false),
        (json!({"State": {"new": 1}, "NetworkSettings": 7}), false),
    ] {
        assert_eq!(
            listed(json!({}), fields.clone()).is_ready,
            is_ready,
            "{fields}"
        );
    }
}

#[test]
fn an_address_is_never_guessed() {
    let networks = json!({"NetworkSettings": {"Networks": {"site_back": {"IPAddress": "172.20.0.2"},
        "web": {"IPAddress": "172.21.0.2"}}}});
    let port = |address, private, public| {
        json!({"IP": address, "PrivatePort": private,
        "PublicPort": public, "Type": "tcp"})
    };
    let gateway = listed(
        json!({}),
        json!({"Id": "g", "NetworkSettings": {"Networks": {
            "lan": {"IPAddress": "192.168.1.9", "Gateway": "192.168.1.1"},
            "web": {"IPAddress": "172.21.0.9", "Gateway": "172.21.0.1"}}}}),
    );
    let web = ["web".to_owned()];
    let alone = alone();
    let rootless = Machine {
        is_on_link: |_| false,
        ..alone
    };
    let in_podman = Machine {
        own: Some(&gateway),
        is_podman: true,
        ..alone
    };
    let on_host = json!({"NetworkSettings": null, "HostConfig": {"NetworkMode": "host"}});
    let inside = Machine {
        own: Some(&gateway),
        ..alone
    };
    let member = Machine {
        host: Some("10.0.0.1"),
        ..inside
    };
    let shared = Machine {
        shared_networks: &web,
        ..member
    };
    for (machine, labels, fields, part) in [
        (
            &alone,
            json!({}),
            networks.clone(),
            "networks site_back, web",
        ),
        (
            &alone,
            json!({"raftgate.network": "back"}),
            networks.clone(),
            "172.20.0.2",
        ),
        (&inside, json!({}), networks.clone(), "172.21.0.2"),
        (&inside, json!({}), json!({}), "not in its network"),
        (&inside, json!({}), on_host.clone(), "172.21.0.1"),
        (&in_podman, json!({}), on_host, "host.containers.internal"),
        (
            &alone,
            json!({"raftgate.network": "other"}),
            json!({}),
            "not in the network",
        ),
        (&rootless, json!({}), json!({}), "rootless"),
        (
            &rootless,
            json!({}),
            json!({"Ports": [port("0.0.0.0", 80, 81)]}),
            "\"127.0.0.1\", Some(81)",
        ),
        (&shared, json!({}), networks.clone(), "172.21.0.2"),
        (&member, json!({}), networks, "publish its port on 10.0.0.1"),
        (
            &member,
            json!({}),
            json!({"Ports": [port("127.0.0.1", 80, 81)]}),
            "publish its port",
        ),
        (
            &member,
            json!({}),
            json!({"Ports": [port("::", 80, 82), port("0.0.0.0", 80, 81)]}),
            "\"10.0.0.1\", Some(81)",
        ),
        (
            &alone,
            json!({}),
            json!({"Ports": [port("", 80, 0), port("", 22, 0)]}),
            "ports 22, 80",
        ),
        (
            &alone,
            json!({}),
            json!({"Ports": [{"PrivatePort": 53, "Type": "udp"}]}),
            "no port",
        ),
        (
            &alone,
            json!({"raftgate.port": "81"}),
            json!({"NetworkSettings": null, "HostConfig": {"NetworkMode": "host"}}),
            "127.0.0.1",
        ),
    ] {
        let Container {
            address,
            obstacle: fault,
            ..
        } = describe(&listed(labels, fields), machine);
        let text = format!("{address:?} {fault:?}");
        assert!(
            text.contains(part) && address.is_some() != fault.is_some(),
            "{text} lacks {part}"
        );
    }
}

#[tokio::test]
async fn an_event_names_a_stopped_container() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let ping = include_str!("../../../../../tests/fixtures/docker-ping.txt");
    let events = include_str!("../../../../../tests/fixtures/docker-events.jsonl");
    let engine = async {
        for (request, response) in [
            ("GET /_ping ", ping.trim().replace('\n', "\r\n")),
            (
                "GET /v1.45/events?",
                format!("HTTP/1.0 200 OK\r\n\r\n{events}"),
            ),
        ] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"\r\n\r\n") {
                received.push(stream.read_u8().await.unwrap());
            }
            assert!(received.starts_with(request.as_bytes()));
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };
    let stopped = std::cell::RefCell::new(String::new());
    let socket = raftgate_config::DockerSocket::Unix(path);
    let (result, ()) = tokio::join!(
        super::engine::watch(&socket, |event| if let Event::Stopped(id) = event {
            stopped.borrow_mut().push_str(id)
        }),
        engine
    );
    result.unwrap();
    assert_eq!(
        stopped.into_inner(),
        "deefbd838299a1d5a27212ba196f30f9c7a48cbd52f4918a29ef1958444a5f83"
    );
}

#[test]
fn a_container_without_an_address_yet_is_skipped() {
    for (mode, is_faulty) in [("site_default", false), ("none", true)] {
        let fields = json!({"NetworkSettings": {"Networks": {mode: {"IPAddress": ""}}},
            "HostConfig": {"NetworkMode": mode}});
        let container = describe(&listed(json!({}), fields), &alone());
        assert_eq!(
            (container.address, container.obstacle.is_some()),
            (None, is_faulty)
        );
    }
}

#[tokio::test]
async fn probes_do_not_fill_the_queue_of_a_shared_address() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let busy = socket.listen(4).unwrap();
    let address = |port| ("127.0.0.1".to_owned(), Some(port));
    let ports = [busy.local_addr().unwrap().port(), 1].repeat(20);
    let containers = ports.into_iter().enumerate().map(|(id, port)| {
        let container = Container {
            address: Some(address(port)),
            ..labelled(json!({}))
        };
        (id.to_string(), container)
    });
    let mut stopped = Default::default();
    super::reporter::probe(&containers.collect(), &mut stopped).await;
    assert_eq!(Vec::from_iter(stopped), [address(1)]);
}

#[test]
fn hooks_are_temporary() {
    assert!(is_temporary(&listed(
        json!({"com.docker.compose.hook": "pre_start"}),
        json!({})
    )));
    assert!(!is_temporary(&listed(json!({}), json!({}))));
}

#[test]
fn the_tasks_of_a_swarm_service_are_one_service() {
    let tasks: Vec<Value> = serde_json::from_str(include_str!(
        "../../../../../tests/fixtures/docker-swarm.json"
    ))
    .unwrap();
    let described = tasks.iter().map(|task| {
        let mut task = Listed::read(task);
        task.labels
            .insert("raftgate.port".to_owned(), "80".to_owned());
        let container = describe(&task, &alone());
        format!("{} {}", container.service, container.address.unwrap().0)
    });
    assert_eq!(
        Vec::from_iter(described),
        ["site_shop 10.0.1.4", "site_shop 10.0.1.3"]
    );
}

#[test]
fn podmans_details_complete_its_list() {
    let recorded: Vec<[Value; 2]> = serde_json::from_str(include_str!(
        "../../../../../tests/fixtures/podman-containers.json"
    ))
    .unwrap();
    let described = recorded.iter().map(|[entry, details]| {
        let mut listed = Listed::read(entry);
        listed.complete(details);
        let container = describe(&listed, &alone());
        format!(
            "{} {} {:?}",
            listed.name,
            listed.ports.len(),
            container.address
        )
    });
    assert_eq!(
        Vec::from_iter(described),
        [
            "pub 2 None",
            "host 1 Some((\"127.0.0.1\", Some(80)))",
            "side 1 Some((\"10.88.0.2\", Some(80)))",
            "none 1 None",
            "pasta 1 Some((\"127.0.0.1\", Some(35405)))",
        ]
    );
}

#[tokio::test]
async fn an_engine_is_rarely_listed_while_its_events_work() {
    use std::cell::Cell;
    use std::time::Duration;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = raftgate_config::DockerSocket::Tcp(listener.local_addr().unwrap().to_string());
    let seen = tokio::sync::watch::Sender::new(super::reader::Seen::default());
    let events = Cell::new(None);
    let engine = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"\r\n\r\n") {
                received.push(stream.read_u8().await.unwrap());
            }
            stream
                .write_all(b"HTTP/1.0 200 OK\r\nApi-Version: 1\r\n\r\n[]\n")
                .await
                .unwrap();
            if received.starts_with(b"GET /v1/events") {
                events.set(Some(stream));
            }
        }
    };
    // Advances the clock in steps, and lets each list end before the next step.
    let lists_in = async |seconds: u32| {
        let before = seen.borrow().count;
        for _ in 0..seconds * 10 {
            tokio::time::pause();
            tokio::time::advance(Duration::from_millis(100)).await;
            tokio::time::resume();
            tokio::task::yield_now().await;
            while seen.borrow().asked_at.is_some() {
                tokio::task::yield_now().await;
            }
        }
        seen.borrow().count - before
    };
    let test = async {
        lists_in(10).await;
        assert!((1..=2).contains(&lists_in(60).await));
        let mut stream = events.take().unwrap();
        stream.write_all(b"{}\n").await.unwrap();
        assert!((2..=3).contains(&lists_in(5).await));
    };
    tokio::select! {
        () = super::reader::read(&socket, &seen) => {}
        () = engine => {}
        () = test => {}
    }
}

#[test]
fn a_socket_proxy_in_a_container_is_not_another_machine() {
    let containers = [listed(json!({}), json!({}))];
    let own = containers[0]
        .networks
        .values()
        .next()
        .unwrap()
        .address
        .addr()
        .to_string();
    let found = ["localhost", "127.0.0.1", &own, "engine.test"]
        .map(|host| super::address::other_machine(host, &containers));
    assert_eq!(found, [None, None, None, Some("engine.test")]);
}
