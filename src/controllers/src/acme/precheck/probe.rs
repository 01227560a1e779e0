//! Finds out whether a request for the challenge path reaches the cluster through foreign addresses, such as a CDN's.
//!
//! The host's owner chooses the addresses and the redirects. The probe therefore requests only its own path, only at
//! the ports of HTTP and HTTPS, and at private addresses only if the cluster's own are private.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{HOST, LOCATION};
use http::{Request, Response, Uri};
use http_body_util::Full;
use raftgate_model::acme::{CHALLENGE_PATH, Challenge};
use raftgate_model::spec::{
    Authorities, ChallengeKind, ServerAddress, ServiceTls, is_public_address,
};
use raftgate_upstream::dns::RecordSource;
use uuid::Uuid;

use super::addresses::resolve;
use super::{Dns, RECORDS_MAX};
use crate::acme::job::Job;

const TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 3;

/// The network through which a probe sends its requests.
pub(super) trait Web {
    /// Returns false if this node has no route to `address`, as for IPv6 on many machines.
    fn can_reach(&self, address: IpAddr) -> bool;

    /// Requests `path` from `server` at one of its addresses.
    async fn get(
        &self,
        server: &ServerAddress,
        address: IpAddr,
        path: &str,
    ) -> Option<Response<Bytes>>;
}

/// Returns a challenge that only the cluster can answer.
pub(super) fn new_challenge(host: &str) -> Challenge {
    Challenge {
        kind: ChallengeKind::Http,
        host: host.to_owned(),
        token: Uuid::new_v4().simple().to_string(),
        key_authorization: Uuid::new_v4().simple().to_string(),
    }
}

/// A request for a challenge that the nodes already serve.
pub(super) struct Probe<'a, W> {
    pub(super) challenge: &'a Challenge,
    pub(super) web: &'a W,
}

impl<W: Web> Probe<'_, W> {
    /// Returns true if each of the host's `addresses` that is not among the cluster's `own` leads to the cluster.
    pub(super) async fn reaches_cluster(
        &self,
        dns: &Dns<'_, impl RecordSource>,
        addresses: &BTreeSet<IpAddr>,
        own: &BTreeSet<IpAddr>,
    ) -> bool {
        let is_private = !own.iter().copied().any(is_public_address);
        let foreign = addresses.difference(own).copied();
        let reachable = foreign.filter(|address| self.web.can_reach(*address));
        let probes = reachable
            .take(RECORDS_MAX)
            .map(|address| self.follow(dns, address, is_private));
        let results = join_all(probes).await;
        !results.is_empty() && results.iter().all(Option::is_some)
    }

    /// Requests the challenge at `address`, and follows redirects as a CA does.
    async fn follow(
        &self,
        dns: &Dns<'_, impl RecordSource>,
        mut address: IpAddr,
        allows_private: bool,
    ) -> Option<()> {
        let path = format!("{CHALLENGE_PATH}{}", self.challenge.token);
        let mut server = ServerAddress {
            is_tls: false,
            host: self.challenge.host.clone(),
            port: 80,
        };
        for _ in 0..=REDIRECTS_MAX {
            if !is_public_address(address) && (!allows_private || is_link_local(address)) {
                return None;
            }
            let response = self.web.get(&server, address, &path).await?;
            if !response.status().is_redirection() {
                let body = response.body().trim_ascii();
                return (body == self.challenge.key_authorization.as_bytes()).then_some(());
            }
            let location = Uri::try_from(response.headers().get(LOCATION)?.as_bytes()).ok()?;
            let next = ServerAddress::of_url(&location)
                .filter(|next| [80, 443].contains(&next.port) && location.path() == path)?;
            if next.host != server.host {
                let records = resolve(dns, &next.host).await.ok()?;
                let mut addresses = records.iter().filter_map(|record| record.ip_addr());
                address = addresses.find(|address| self.web.can_reach(*address))?;
            }
            server = next;
        }
        None
    }
}

/// Returns true for the networks in which clouds have their metadata services.
fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

impl Web for Job {
    fn can_reach(&self, address: IpAddr) -> bool {
        let server = ServerAddress {
            is_tls: false,
            host: address.to_string(),
            port: 80,
        };
        let any = if address.is_ipv4() { "0.0.0.0" } else { "::" };
        // Connecting a UDP socket only looks up the route.
        let route = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((address, 80)));
        let settings = self.context.settings.get();
        route.is_ok() || settings.acme.proxy_for(&server).is_some()
    }

    async fn get(
        &self,
        server: &ServerAddress,
        address: IpAddr,
        path: &str,
    ) -> Option<Response<Bytes>> {
        // A CA does not verify the certificate either, because the host may not have one yet.
        let tls = Arc::new(ServiceTls {
            hostname: Some(server.host.clone()),
            authorities: Authorities::Unverified,
            ..ServiceTls::default()
        });
        let scheme = if server.is_tls { "https" } else { "http" };
        let url = format!("{scheme}://{}{path}", SocketAddr::new(address, server.port));
        let request = Request::get(url).header(HOST, &server.host);
        let sender = self.context.sender(&self.work.issuer, &tls);
        let sent = sender.send(request.body(Full::default()).ok()?, |_| true);
        tokio::time::timeout(TIMEOUT, sent).await.ok()?.ok()
    }
}
