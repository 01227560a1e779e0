//! Tests the refusals of invitations, and that their secrets stay out of all files.

use raftgate_identity::tls::enrolment::{self, EnrolmentRequest, EnrolmentResponse};
use raftgate_identity::tls::{InvitationCode, NodeKey};
use raftgate_model::Timestamp;
use tokio::net::TcpStream;

use super::*;

async fn connect(
    ticket: &InvitationCode,
) -> impl tokio::io::AsyncBufRead + tokio::io::AsyncWrite + use<> {
    enrolment::connect(
        TcpStream::connect(&ticket.addresses[0]).await.unwrap(),
        ticket.authority,
    )
    .await
    .unwrap()
}

/// Applies for an address at which nothing listens.
async fn apply(ticket: &InvitationCode, change: fn(&mut EnrolmentRequest)) -> Said {
    let mut application = EnrolmentRequest {
        secret: ticket.secret,
        public_key: NodeKey::new(None).unwrap().public,
        peer_address: ticket.addresses[0].replace(":7081", ":7082"),
        hosts: Vec::new(),
        feature_level_max: u32::MAX,
        time: raftgate_base::clock::now(),
    };
    change(&mut application);
    let mut stream = connect(ticket).await;
    enrolment::send(&mut stream, &application).await.unwrap();
    match enrolment::receive(&mut stream).await.unwrap() {
        EnrolmentResponse::Refused(reason) => Err(reason),
        other => Ok(format!("{other:?}")),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mistake_has_its_sentence_and_leaves_no_member() {
    let (machines, _) = Machines::create().await;
    let expired = machines.invite("--expires 1s").await;
    let text = machines.invite("").await;
    let ticket = InvitationCode::parse(&text).unwrap();
    assert_refused(
        apply(&ticket, |application| application.secret[0] ^= 1).await,
        "was revoked",
    );
    assert_refused(
        apply(&ticket, |application| application.feature_level_max = 42).await,
        "too old",
    );
    assert_refused(
        apply(&ticket, |application| application.time = Timestamp(1)).await,
        "set the clocks",
    );
    assert_refused(apply(&ticket, |_| {}).await, "open that port");
    let foreign = InvitationCode {
        authority: Default::default(),
        ..ticket.clone()
    };
    assert_refused(machines.join(1, &foreign.text()).await, "another cluster");
    let closed = InvitationCode {
        addresses: vec![machines.0.host(9) + ":7081"],
        ..ticket.clone()
    };
    assert_refused(machines.join(1, &closed.text()).await, "peer port is open");
    assert_refused(machines.join(1, &text[..60]).await, "incomplete");

    for pasted in [text.clone(), format!("{} \r\n{}", &text[..40], &text[40..])] {
        assert!(machines.join(1, &pasted).await.unwrap().contains("node 2 "));
    }
    assert!(!machines.tls(1, "ca-key.pem").exists());
    assert_refused(
        machines
            .on(
                1,
                &format!("token create admin --server {}:9081", machines.0.host(1)),
            )
            .await,
        "is not a member",
    );
    assert_refused(machines.join(2, &text).await, "has been used");
    // The machine can still join, so the used invitation stays in the list.
    let listed = machines.on(0, "cluster invite --list").await.unwrap();
    let row = listed
        .lines()
        .find(|row| row.starts_with(&InvitationCode::identify(&ticket.secret).0));
    assert!(
        Vec::from_iter(row.unwrap().split_whitespace()).ends_with(&["0", "-", "2"]),
        "{listed}"
    );
    machines
        .wait_for(0, "cluster invite --list", |text| {
            text.matches("node-1").count() == 1
        })
        .await;
    assert_refused(machines.join(2, &expired).await, "has expired");
    machines
        .on(0, &format!("cluster invite --revoke {text}"))
        .await
        .unwrap();
    assert_refused(machines.join(2, &text).await, "was revoked");
    assert_refused(
        Err(crate::harness::start_and_fail(&machines.0.nodes[1].config_file()).1),
        "was revoked",
    );
    machines.wait_voters(&[0]).await;
    machines.set_up(2, "create").await.unwrap();
    assert_refused(machines.join(2, &text).await, "already has a node");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_admin_invites_and_only_while_its_rights_last() {
    let (mut machines, _) = Machines::create().await;
    machines
        .on(0, "account set writer --role editor")
        .await
        .unwrap();
    let token = machines.on(0, "token create writer").await.unwrap();
    assert_refused(
        machines
            .on(0, &format!("cluster invite --token {}", token.trim()))
            .await,
        "role admin",
    );
    let token = machines.on(0, "token create admin").await.unwrap();
    let text = machines.invite(&format!("--token {}", token.trim())).await;
    machines
        .on(0, &format!("token revoke {}", token.trim()))
        .await
        .unwrap();
    assert_refused(machines.join(1, &text).await, "rights have ended");

    machines.edit(
        0,
        "[admin]",
        "[admin]\ntokens = [{ name = \"filed\", token = \"0123456789abcdef0123\" }]",
    );
    machines.0.nodes[0].kill();
    machines.start(0).await;
    let text = machines.invite("--token 0123456789abcdef0123").await;
    machines.edit(0, "tokens =", "#");
    machines.0.nodes[0].signal(rustix::process::Signal::HUP);
    machines
        .wait_for(0, "cluster invite --list", |text| !text.contains("filed"))
        .await;
    assert_refused(machines.join(1, &text).await, "rights have ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_strangers_block_no_join_and_no_file_has_a_secret() {
    let (mut machines, _) = Machines::create().await;
    let text = machines.invite("").await;
    let ticket = InvitationCode::parse(&text).unwrap();
    let mut idle = Vec::new();
    for _ in 0..40 {
        idle.push(connect(&ticket).await);
    }
    machines.join(1, &text).await.unwrap();
    machines.start(1).await;
    assert!(
        machines
            .join(1, &text)
            .await
            .unwrap()
            .contains("already set up")
    );
    machines
        .on(1, &format!("backup {}/backup", machines.0.path().display()))
        .await
        .unwrap();
    machines.0.nodes[0].stop();
    for step in ["POST /v1/cluster/invitations", "enrol", "join"] {
        assert!(
            machines.0.nodes[0]
                .log()
                .contains(&format!("\"call\":\"{step}\"")),
            "{step}"
        );
    }
    let key = fs::read_to_string(machines.tls(1, "ca-key.pem")).unwrap();
    let numbers = serde_json::to_vec(&ticket.secret).unwrap();
    for file in files_below(machines.0.path()) {
        let bytes = fs::read(&file).unwrap_or_default();
        let has = |secret: &[u8]| bytes.windows(secret.len()).any(|window| window == secret);
        assert_eq!(
            has(key.lines().nth(2).unwrap().as_bytes()),
            file.ends_with("ca-key.pem"),
            "{file:?}"
        );
        assert!(
            !has(text.as_bytes()) && !has(&ticket.secret) && !has(&numbers),
            "{file:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn a_thousand_idle_and_wrong_enrolments_cause_no_election() {
    raftgate_base::descriptors::raise_limit().unwrap();
    let machines = Machines::three().await;
    machines.wait_voters(&[0, 1, 2]).await;
    let ticket = InvitationCode::parse(&machines.invite("").await).unwrap();
    let term = machines.view(0).await["term"].clone();
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.extend(futures_util::future::join_all([(); 5].map(|()| connect(&ticket))).await);
        for said in futures_util::future::join_all(
            [(); 5].map(|()| apply(&ticket, |application| application.secret[0] ^= 1)),
        )
        .await
        {
            assert_refused(said, "was revoked");
        }
    }
    assert_eq!(machines.view(0).await["term"], term);
    machines.join(3, &ticket.text()).await.unwrap();
}
