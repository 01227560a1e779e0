//! Redeems an invitation ([`raftgate_identity::tls::enrolment`]), and writes the new node's files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow, bail};
use futures_util::future::join_all;
use raftgate_identity::tls::enrolment::{
    self, ConnectError, EnrolmentRequest, EnrolmentResponse, NodeSetup,
};
use raftgate_identity::tls::{InvitationCode, NodeKey};
use raftgate_model::{Digest, Timestamp};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::client::TlsStream;

use super::host;
use super::layout::Layout;
use super::node_file::NodeFile;
use crate::arguments::MachineArguments;
use crate::client::SLOW_CALL_TIME_MAX;
use crate::output::print::{out, warning};

const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The time for two round trips on the slowest supported link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// The time for which an attempt is repeated.
const DECISION_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the invitation from the `words` themselves, or from the file that they name.
pub(super) fn read_ticket(words: &[String]) -> anyhow::Result<InvitationCode> {
    let text = words.concat();
    let source: Box<dyn Read> = match File::open(&text) {
        _ if text == "-" => Box::new(io::stdin()),
        Ok(file) => Box::new(file),
        Err(error) if !text.contains("rgi_") => bail!(
            "the argument is neither an invitation, which begins with `rgi_`, nor a readable \
             file: {error}"
        ),
        Err(_) => Box::new(text.as_bytes()),
    };
    let mut bytes = Vec::new();
    source
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .context("the invitation's file")?;
    Ok(InvitationCode::parse(&String::from_utf8_lossy(&bytes))?)
}

pub(super) async fn run(
    layout: &Layout,
    ticket: &InvitationCode,
    host: Option<&str>,
    machine: &MachineArguments,
) -> anyhow::Result<()> {
    let source = connect(ticket, 0).await?.get_ref().0.local_addr()?.ip();
    let bound = machine
        .peer_address
        .map(|address| address.ip())
        .filter(|ip: &IpAddr| !ip.is_unspecified());
    let host = match host.map(str::to_owned).or_else(|| layout.earlier_host()) {
        Some(host) => host,
        None => bound.map_or_else(|| host::lasting(source), Ok)?.to_string(),
    };
    let file = NodeFile::new(layout, machine, &host)?;
    file.check_ports()?;
    anyhow::ensure!(
        !layout.tls("ca-key.pem").exists(),
        "{} has the keys of a former node. First save them, and move them away:{}",
        layout.data.display(),
        layout.steps_to_clear()
    );
    // A repeated command continues its use of the invitation, because it has the same key.
    let key = NodeKey::new(
        fs::read_to_string(layout.tls("node-key.pem"))
            .ok()
            .as_deref(),
    )?;
    layout.write_tls(&[("node-key.pem", &key.private)])?;
    let application = EnrolmentRequest::new(
        ticket.secret,
        key.public,
        file.advertised(),
        file.hosts(),
        Timestamp::of(SystemTime::now()),
    );
    let port = TcpListener::bind(file.peer).await?;
    let admission = tokio::select! {
    admission = apply(ticket, &application) => admission?,
    error = greet_callers(&port, application.key()) => return Err(error.into()),
    };
    layout.write_tls(&[
        ("ca.pem", &admission.authority),
        ("invitation-id", &InvitationCode::identify(&ticket.secret).0),
        ("node.pem", &admission.certificate),
    ])?;
    file.write(&admission.cluster_name, &admission.voters)?;
    let id = admission.node_id;
    out(format!(
        "node {id} has the address {}",
        application.peer_address
    ));
    check_links(ticket, &admission).await;
    if !machine.service {
        out(format!(
            "node {id} joins when it starts, which must be within an hour"
        ));
    }
    Ok(())
}

/// Warns of each running member that this machine cannot reach.
async fn check_links(ticket: &InvitationCode, admission: &NodeSetup) {
    let check = |(id, address)| async move {
        if let Err(ConnectError::Unreachable(error)) = connect_to(ticket, address).await {
            warning(&format!(
                "this machine cannot reach node {id} at {address} ({error}); open that port to \
                 it, or the cluster survives fewer failures"
            ));
        }
    };
    join_all(
        admission
            .members
            .iter()
            .map(|(id, address)| check((id, address.as_str()))),
    )
    .await;
}

async fn connect_to(
    ticket: &InvitationCode,
    address: &str,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let attempt =
        async { enrolment::connect(TcpStream::connect(address).await?, ticket.authority).await };
    timeout(CONNECT_TIMEOUT, attempt)
        .await
        .map_err(io::Error::from)?
}

/// Connects to the first member that responds, starting at the index `first`.
async fn connect(ticket: &InvitationCode, first: usize) -> anyhow::Result<TlsStream<TcpStream>> {
    let mut failures = Vec::new();
    for address in ticket
        .addresses
        .iter()
        .cycle()
        .skip(first)
        .take(ticket.addresses.len())
    {
        match connect_to(ticket, address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failures.push((address, error)),
        }
    }
    let telling = failures
        .iter()
        .min_by_key(|(_, error)| matches!(error, ConnectError::Unreachable(_)));
    let (address, error) = telling.context("the invitation has no address")?;
    Err(anyhow!("{address}: {error}"))
}

async fn apply(
    ticket: &InvitationCode,
    application: &EnrolmentRequest,
) -> anyhow::Result<NodeSetup> {
    let deadline = Instant::now() + DECISION_TIMEOUT;
    let mut attempt = 0;
    loop {
        let dialogue = async {
            let mut stream = connect(ticket, attempt).await?;
            enrolment::send(&mut stream, application).await?;
            anyhow::Ok(timeout(SLOW_CALL_TIME_MAX, enrolment::receive(&mut stream)).await??)
        };
        match dialogue
            .await
            .unwrap_or_else(|error| EnrolmentResponse::Later(error.to_string()))
        {
            EnrolmentResponse::Admitted(admission) => return Ok(admission),
            EnrolmentResponse::Refused(reason) => bail!(reason),
            EnrolmentResponse::Later(reason) if Instant::now() > deadline => bail!(
                "the cluster cannot admit a node now ({reason}); check `raftgate status` on a \
                 member, and repeat this command"
            ),
            EnrolmentResponse::Later(reason) if attempt == 5 => {
                crate::output::print::note(format!("waiting for the cluster: {reason}"))
            }
            EnrolmentResponse::Later(_) => sleep(RETRY_INTERVAL).await,
        }
        attempt += 1;
    }
}

/// Shows the leader that it reaches this machine's peer port.
async fn greet_callers(port: &TcpListener, key: Digest) -> io::Error {
    loop {
        match port.accept().await {
            // Members may still be calling an earlier node at this address.
            Ok((mut stream, _)) => drop(stream.write_all(&key.0).await),
            Err(error) => return error,
        }
    }
}
