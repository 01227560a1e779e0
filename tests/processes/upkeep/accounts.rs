//! Tests the roles of client certificates from the cluster's own CA.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_account_decides_the_role_of_a_certificate_but_not_of_the_node() {
    let (mut machines, _) = Machines::create().await;
    let dir = machines.tls(0, "").display().to_string();
    let issue = format!("certs client bob --dir {dir}");
    raftgate(&issue).await.unwrap();
    let connection = format!(
        "--server https://{}:9081 --ca {dir}ca.pem --cert {dir}client-bob.pem --key \
         {dir}client-bob-key.pem",
        machines.0.nodes[0].host
    );
    let by_bob = async |command: &str| raftgate(&format!("{command} {connection}")).await;
    let write = "route set app --to 127.0.0.1:1";

    let limit = "account set bob --role viewer --certificate bob --certificate node-1 --strict";
    machines.on(0, limit).await.unwrap();
    by_bob("get routes").await.unwrap();
    assert_refused(by_bob(write).await, "has the role viewer");
    machines.on(0, write).await.unwrap();
    let delete = "account delete bob";
    assert_refused(machines.on(0, delete).await, "would become an admin");

    machines.0.nodes[0].kill();
    machines.edit(0, "client_ca =", "clients = \"accounts\"\nclient_ca =");
    machines.start(0).await;
    machines.on(0, delete).await.unwrap();
    assert_refused(by_bob("get routes").await, "no account has \"bob\"");
}
