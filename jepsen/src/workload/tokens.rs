//! The `tokens` workload. While the `traffic` writers run, an operator issues tokens, uses them,
//! revokes them, and keeps using them at every node. [`crate::check::tokens`] checks the calls.
//!
//! A token is issued some seconds before it is revoked, so that a node that a fault cuts off knows
//! the token but not its revocation. Calls with these tokens run in the background, so that an
//! unreachable node delays neither the calls to other nodes nor the next revocation.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use reqwest::{Client, Method, RequestBuilder};
use serde_json::{Value as Json, json};
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;

use super::{Choice, TestContext};
use crate::check::tokens::{self, Action, Call, FinalState, TokenLog};
use crate::cluster::{Cluster, wait_for};
use crate::test::Verdict;

const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline that is sent to the gateway. The client's own timeout is longer.
const GATEWAY_TIMEOUT: &str = "1s";
const CLIENT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause between revocations, and between repeated calls with revoked tokens.
const PAUSE: Duration = Duration::from_millis(250);
/// The number of tokens that wait for their revocation.
const VALID_TOKENS: usize = 8;
/// The number of account names. They are reused, because an account that is created again must not
/// revive its old tokens.
const ACCOUNTS: u32 = 16;
/// The client numbers. They are higher than the numbers of all regular clients.
const OPERATOR: u32 = 3_000;
const REPEATER: u32 = 3_001;
/// The name prefix of the services that the tokens write.
const PREFIX: &str = "token-";

fn sha256(text: &str) -> String {
    let digest = Sha256::digest(text);
    hex::encode(digest)
}

fn id(token: u32) -> String {
    format!("{token:016x}")
}

/// Returns the text of the token with this number. Token 0 belongs to the first admin.
fn text(token: u32) -> String {
    format!("rgt_{}_{}", id(token), sha256(&id(token)))
}

fn account_path(token: u32) -> String {
    format!("/v1/accounts/client-{}", token % ACCOUNTS)
}

fn token_path(token: u32) -> String {
    format!("{}/tokens/{}", account_path(token), id(token))
}

/// Creates the first admin account, because other accounts can be written only after it.
pub(crate) async fn set_up(cluster: &Cluster) -> anyhow::Result<()> {
    let body = json!({"account": "admin", "tokenId": id(0), "sha256": sha256(&text(0))});
    let post = || async {
        let response = cluster.call(1, Method::POST, "/v1/access", &body).await;
        response.ok().filter(|(status, _)| *status < 500)
    };
    let response = wait_for(SETUP_TIMEOUT, post).await;
    let (status, body) = response.context("POST /v1/access")?;
    anyhow::ensure!(status < 300, "POST /v1/access: {status} {body}");
    Ok(())
}

/// Starts the operator, and a client that keeps using revoked tokens.
pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    let caller = Caller {
        context: context.clone(),
        http: crate::http::builder(CLIENT_TIMEOUT, CLIENT_TIMEOUT).build()?,
    };
    clients.spawn(caller.clone().operate());
    clients.spawn(caller.repeat());
    Ok(())
}

fn log(context: &TestContext) -> MutexGuard<'_, TokenLog> {
    let log = context.tokens.lock();
    log.unwrap_or_else(PoisonError::into_inner)
}

/// Sends a request, and returns the status if there is a response.
async fn send(request: RequestBuilder) -> Option<u16> {
    let response = request.send().await.ok()?;
    let status = response.status().as_u16();
    // Read the body only so that the connection can be reused.
    let _ = response.bytes().await;
    Some(status)
}

/// A client of the admin API. Clones share their connections.
#[derive(Clone)]
struct Caller {
    context: TestContext,
    http: Client,
}

impl Caller {
    /// Issues, uses and revokes tokens until the test ends.
    async fn operate(self) {
        let mut choice = Choice::new(self.context.seed, OPERATOR);
        let mut calls = JoinSet::new();
        let mut valid = VecDeque::new();
        let mut issued = 0;
        let mut has_member_call = false;
        let mut node = 1;
        let next = |node| node % self.context.nodes + 1;
        while !self.context.stopped() {
            while calls.try_join_next().is_some() {}
            // Mostly stay with a node that works, so that revocations continue during a fault.
            if choice.percent(20) {
                node = next(node);
            }
            // Fill the queue gradually, so that the first revocation precedes the first fault.
            for _ in 0..(VALID_TOKENS - valid.len()).min(2) {
                issued += 1;
                if !self.issue(node, issued).await {
                    node = next(node);
                    break;
                }
                valid.push_back((issued, choice.percent(50)));
            }
            let Some(&(token, with_account)) = valid.front() else {
                self.context.pause(PAUSE).await;
                continue;
            };
            // One success is enough, and further calls could collide with a leader transfer.
            if !has_member_call {
                has_member_call = self.clone().call(token, node, Action::Promote(1)).await;
            }
            for node in 1..=self.context.nodes {
                let write = Action::Write(format!("{PREFIX}valid"));
                calls.spawn(self.clone().call(token, node, write));
            }
            self.context.pause(PAUSE).await;
            match self.revoke(node, token, with_account).await {
                Some(200) => {
                    let now = self.context.recorder.elapsed();
                    log(&self.context).revoked.insert(token, now);
                    self.call_late(token, &mut choice, &mut calls);
                    valid.pop_front();
                }
                // A delayed deletion of the account has removed the token, at an unknown time.
                Some(404) => _ = valid.pop_front(),
                _ => node = next(node),
            }
        }
        calls.join_all().await;
    }

    /// Uses revoked tokens until the test ends. Recent ones find lagging nodes, and old ones find
    /// revocations that a restart or a snapshot has lost.
    async fn repeat(self) {
        let mut choice = Choice::new(self.context.seed, REPEATER);
        let mut calls = JoinSet::new();
        while !self.context.stopped() {
            while calls.try_join_next().is_some() {}
            let mut revoked: Vec<u32> = log(&self.context).revoked.keys().rev().copied().collect();
            if choice.percent(70) {
                revoked.truncate(VALID_TOKENS);
            }
            if let Some(token) = choice.one_of(&revoked) {
                self.call_late(token, &mut choice, &mut calls);
            }
            self.context.pause(PAUSE).await;
        }
        calls.join_all().await;
    }

    /// Creates an admin account and its token. Returns true if both were acknowledged. It never
    /// retries, because a delayed attempt could register the token again after its revocation.
    async fn issue(&self, node: u32, token: u32) -> bool {
        let put = |path: String, body| send(self.request(node, Method::PUT, &path).json(&body));
        put(account_path(token), json!({"role": "admin"})).await == Some(200)
            && put(token_path(token), json!({"sha256": sha256(&text(token))})).await == Some(200)
    }

    /// Deletes a token, or its whole account. Returns the status.
    async fn revoke(&self, node: u32, token: u32, with_account: bool) -> Option<u16> {
        let path = if with_account {
            account_path(token)
        } else {
            token_path(token)
        };
        let request = self.request(node, Method::DELETE, &path);
        send(request.header("idempotency-key", format!("revoke-{token}"))).await
    }

    /// Starts a write and a member change with a revoked token at every node.
    fn call_late(&self, token: u32, choice: &mut Choice, calls: &mut JoinSet<bool>) {
        let nodes = self.context.nodes;
        for node in 1..=nodes {
            let write = Action::Write(format!("{PREFIX}late-{}", choice.value()));
            for action in [write, Action::Demote(nodes)] {
                calls.spawn(self.clone().call(token, node, action));
            }
        }
    }

    /// Makes a call with a token, and logs it. Returns true if it succeeded.
    async fn call(self, token: u32, node: u32, action: Action) -> bool {
        let set_role = |member: u32, role: &str| {
            let path = format!("/v1/cluster/members/{member}");
            let request = self.request(node, Method::PATCH, &path);
            request.json(&json!({"role": role}))
        };
        let request = match &action {
            // The timeout differs between tokens, so that a write changes the service.
            Action::Write(name) => self
                .request(node, Method::PUT, &format!("/v1/services/{name}"))
                .json(&json!({"connectTimeout": format!("{}ms", 1000 + token % 1000)})),
            Action::Promote(member) => set_role(*member, "voter"),
            Action::Demote(member) => set_role(*member, "learner"),
        };
        let began = self.context.recorder.elapsed();
        let status = send(request.bearer_auth(text(token))).await;
        let call = Call {
            token,
            node,
            action,
            began,
            ended: self.context.recorder.elapsed(),
            status,
        };
        let succeeded = call.succeeded();
        log(&self.context).calls.push(call);
        succeeded
    }

    fn request(&self, node: u32, method: Method, path: &str) -> RequestBuilder {
        let url = format!("http://{}{path}", self.context.cluster.node(node).admin);
        let request = self.http.request(method, url);
        request.header("raftgate-timeout", GATEWAY_TIMEOUT)
    }
}

/// Reads the final state of every member, and checks all calls.
pub(crate) async fn conclude(context: &TestContext) -> Verdict {
    let mut states = Vec::new();
    for node in context.cluster.members() {
        states.push(final_state(&context.cluster, node).await);
    }
    tokens::check(&log(context), &states, &context.recorder.events())
}

async fn final_state(cluster: &Cluster, node: u32) -> Result<FinalState, String> {
    let services = list(cluster, node, &format!("/v1/services?prefix={PREFIX}&")).await?;
    let revisions = list(cluster, node, "/v1/revisions?").await?;
    let changes = revisions.iter().flat_map(|item| elements(&item["changes"]));
    let status = get(cluster, node, "/v1/cluster").await?;
    let learners = elements(&status["members"]).filter(|member| member["role"] != "voter");
    Ok(FinalState {
        node,
        services: names(services.iter()),
        history: names(changes),
        learners: learners
            .filter_map(|member| u32::try_from(member["id"].as_u64()?).ok())
            .collect(),
    })
}

/// Returns the items of all pages. `path` must end with `?` or `&`.
async fn list(cluster: &Cluster, node: u32, path: &str) -> Result<Vec<Json>, String> {
    let mut items = Vec::new();
    let mut position = String::new();
    loop {
        let page = get(cluster, node, &format!("{path}limit=1000{position}")).await?;
        items.extend(elements(&page["items"]).cloned());
        match page["continue"].as_str() {
            Some(next) => position = format!("&continue={next}"),
            None => return Ok(items),
        }
    }
}

async fn get(cluster: &Cluster, node: u32, path: &str) -> Result<Json, String> {
    match cluster.call(node, Method::GET, path, &Json::Null).await {
        Ok((200, body)) => Ok(body),
        Ok((status, body)) => Err(format!("GET {path} at node {node}: {status} {body}")),
        Err(error) => Err(format!("GET {path} at node {node}: {error:#}")),
    }
}

fn elements(array: &Json) -> impl Iterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}

fn names<'a>(items: impl Iterator<Item = &'a Json>) -> BTreeSet<String> {
    let names = items.filter_map(|item| item["name"].as_str());
    names.map(str::to_owned).collect()
}
