//! Tests that no file of a node is of any use after a rotation, even with all that the cluster shows.

use raftgate_identity::tls::{
    Authority, ClientFiles, InvitationCode, Subject, client_config, enrolment, to_pem,
};
use tokio::net::TcpStream;

use super::*;

/// Returns the PEM blocks with this label in any kind of file.
fn blocks(bytes: &[u8], label: &str) -> Vec<String> {
    let [begin, end] = ["BEGIN", "END"].map(|word| format!("-----{word} {label}-----"));
    // The log has them in JSON.
    let text = String::from_utf8_lossy(bytes).replace("\\n", "\n");
    let bodies = text
        .split(&begin)
        .skip(1)
        .filter_map(|rest| rest.split_once(&end));
    bodies
        .map(|(body, _)| format!("{begin}{body}{end}\n"))
        .collect()
}

/// The number of successes of the copied files at each place.
#[derive(Debug, Default, PartialEq)]
struct Successes {
    peer_port: usize,
    admin_api: usize,
    secrets: usize,
}

impl Machines {
    /// Returns the certificates that machine `index` shows to a client without any credential.
    async fn shown_certificates(&self, index: usize, ticket: &InvitationCode) -> Vec<String> {
        let host = self.0.nodes[index].host.clone();
        let connect = |port| TcpStream::connect((host.as_str(), port));
        let files = ClientFiles {
            ca: Some(self.tls(index, "ca.pem")),
            ..Default::default()
        };
        let connector =
            tokio_rustls::TlsConnector::from(std::sync::Arc::new(client_config(&files).unwrap()));
        let admin = connector.connect(
            host.clone().try_into().unwrap(),
            connect(9081).await.unwrap(),
        );
        let peer = enrolment::connect(connect(7081).await.unwrap(), ticket.authority);
        let streams = [admin.await.unwrap(), peer.await.unwrap()];
        let shown = streams
            .iter()
            .flat_map(|stream| stream.get_ref().1.peer_certificates().unwrap());
        shown.map(|certificate| to_pem([certificate])).collect()
    }

    /// Tries the files in `copy` with the certificates that are `shown` now or were earlier.
    async fn try_files(&self, copy: &Path, shown: &[String]) -> Successes {
        let contents = Vec::from_iter(files_below(copy).iter().map(|file| fs::read(file).unwrap()));
        let all = |label| Vec::from_iter(contents.iter().flat_map(|bytes| blocks(bytes, label)));
        let certificates =
            std::collections::BTreeSet::from_iter([all("CERTIFICATE"), shown.to_vec()].concat());
        let mut pairs = Vec::new();
        for (key, certificate) in itertools::iproduct!(all("PRIVATE KEY"), &certificates) {
            // This fails unless the key belongs to the certificate, which may be a CA's.
            if let Ok(authority) = Authority::load(certificate, &key) {
                let subject = Subject::Node {
                    cluster: "raftgate",
                    id: 1,
                    hosts: &[],
                };
                let forged = authority.issue(subject, 1).unwrap();
                pairs.push((forged.certificate, forged.key.to_string()));
                pairs.extend(certificate_of_node(certificate).then(|| (certificate.clone(), key)));
            }
        }
        assert!(pairs.len() >= 3, "the copy has a node's key and the CA's");
        let mut successes = Successes::default();
        let files = ["tried.pem", "tried-key.pem"].map(|name| self.0.path().join(name));
        let flags = format!("--cert {} --key {}", files[0].display(), files[1].display());
        for (certificate, key) in pairs {
            // Any of the other certificates may complete the chain.
            let others = certificates
                .iter()
                .filter(|other| !certificate_of_node(other));
            fs::write(&files[0], certificate + &String::from_iter(others.cloned())).unwrap();
            fs::write(&files[1], key).unwrap();
            for index in [0, 1] {
                successes.peer_port +=
                    usize::from(self.opens_peer_port(index, files.clone()).await);
                let said = self.on(index, &format!("get routes {flags}")).await;
                successes.admin_api += usize::from(said.is_ok());
            }
        }
        let backup = Backup::read(&self.back_up(0).await).unwrap();
        let closed = unreadable(backup.state(), &key_ids(&copy.join("data")));
        successes.secrets = unreadable(backup.state(), &[]).len() - closed.len();
        successes
    }
}

fn certificate_of_node(text: &str) -> bool {
    let chain = raftgate_model::pem::certificates(text.as_bytes()).unwrap();
    raftgate_identity::tls::node_of(&chain[0], "raftgate").is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_members_whole_directory_is_worthless_after_a_rotation() {
    let machines = Machines::with_learners(&[1]).await;
    machines.add_secret(0, "before").await;
    let own = &machines.0.nodes[1].dir;
    raftgate_testing::wait::until("a scheduled backup", || {
        files_below(&own.join("backups"))
            .iter()
            .any(|file| Backup::read(file).is_ok())
    })
    .await;
    let copy = machines.0.path().join("copy");
    machines.0.nodes[1].signal(rustix::process::Signal::STOP);
    raftgate_testing::files::copy_directory(own, &copy);
    machines.0.nodes[1].signal(rustix::process::Signal::CONT);
    machines.add_secret(0, "between").await;
    let before = machines.try_files(&copy, &[]).await;
    assert!(before.peer_port > 0 && before.admin_api > 0, "{before:?}");
    assert_eq!(before.secrets, 2);

    machines.on(0, "cluster rotate --yes").await.unwrap();
    // These are the chains during the rotation, with the link between the CAs.
    let mut shown = Vec::from_iter([0, 1].into_iter().flat_map(|index| {
        blocks(
            &fs::read(machines.tls(index, "node.pem")).unwrap(),
            "CERTIFICATE",
        )
    }));
    machines
        .on(0, "cluster rotate --finish --yes")
        .await
        .unwrap();
    machines.add_secret(1, "after").await;
    let ticket = InvitationCode::parse(&machines.invite("").await).unwrap();
    for index in [0, 1] {
        shown.extend(machines.shown_certificates(index, &ticket).await);
    }
    assert_eq!(
        machines.try_files(&copy, &shown).await,
        Successes::default()
    );
}
