//! Tests the cache, scripts and file services with the `.script` files in this folder.
//!
//! Each paragraph of a file is a case with its own gateway. The first paragraph is the setup, which
//! runs before each of the others. An indented line continues the statement before it.
//!
//! ```text
//! REQUEST => EXPECTED       Sends a request. See `notation` for both parts.
//! eventually REQUEST => ..  Repeats the request until the expectations are met.
//! waiting REQUEST => ..     Lets time pass during the request, for a timeout or a retry.
//! s< RESPONSE               Sets the response of service `s`, or with `t<` of service `t`. The
//!                           default body is the request's number. It can be `closes` or `stalls`.
//! put KIND NAME YAML        Writes a resource.
//! script NAME YAML          Writes a policy with a script, whose source is in the following lines.
//! purge ROUTE YAML          Purges the responses that the selector covers.
//! trust                     Makes the client a trusted proxy for the whole case.
//! cleartext                 Skips the case over HTTP/3, because it needs HTTP/1.1 without TLS.
//! sessions                  Creates the secret of sessions, and raises the feature level.
//! token NAME CLAIMS         Keeps a JWT that is signed with `{32 bytes}`.
//! team YAML                 Creates a team's account with this scope.
//! pass SECONDS              Lets time pass.
//! memory BYTES              Sets `cache.memory`.
//! lease ID SECONDS          Confirms the membership of an ephemeral node.
//! metric LINE               Waits until the metrics have this line.
//! file PATH TEXT            Writes a file. The directory `www` is the root with that name.
//! link PATH TARGET          Creates or replaces a symbolic link.
//! fifo PATH                 Creates a named pipe.
//! size PATH BYTES           Creates a file of zeros.
//! time PATH SECONDS         Sets the time of a file's last modification.
//! ```
//!
//! An expectation that starts with `s>` or `t>` describes the last request that this service received
//! during the exchange. `keep NAME` stores a response header, which later replaces `{NAME}`. The text
//! `{9 bytes}` stands for that many letters.

use std::collections::HashMap;
use std::fs;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use raftgate_model::Kind;
use raftgate_testing::wait::Deadline;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::json;
use tempfile::TempDir;

use super::gateway::{Backend, Gateway, field, service};
use super::http3::is_relayed;
use super::node::{sealed, yaml};
use super::notation::{Parts, items, meets};
use super::sessions::enable_sessions;
use crate::ListenerOptions;
use crate::tests::clock::{pass, pass_until, passing};

#[test]
pub(super) fn the_cache_stores_and_renews_responses() {
    run(include_str!("cache_lifetimes.script"));
}

#[test]
pub(super) fn the_cache_keeps_requests_apart() {
    run(include_str!("cache_sharing.script"));
}

#[test]
pub(super) fn a_policy_chooses_the_key_and_the_lifetimes() {
    run(include_str!("cache_keys.script"));
}

#[test]
fn object_stores_get_their_requests_unchanged() {
    run(include_str!("object_stores.script"));
}

#[test]
pub(super) fn scripts_change_requests_and_responses() {
    run(include_str!("scripts.script"));
}

#[test]
pub(super) fn policies_have_the_fields_for_kubernetes() {
    run(include_str!("kubernetes.script"));
}

#[test]
pub(super) fn services_serve_files() {
    run(include_str!("files.script"));
}

#[test]
fn header_values_keep_letters_outside_ascii() {
    run(include_str!("letters.script"));
}

#[test]
pub(super) fn guards_cannot_be_walked_around() {
    run(include_str!("places.script"));
}

#[test]
pub(super) fn services_fail_over_and_keep_their_credentials() {
    run(include_str!("failover.script"));
}

#[test]
fn clients_of_apis_log_in_and_keep_their_sessions() {
    run(include_str!("api_clients.script"));
}

#[test]
fn rules_match_addresses_methods_and_fields() {
    run(include_str!("matches.script"));
}

#[test]
fn consumers_sign_tokens_and_providers_confirm_them() {
    run(include_str!("tokens.script"));
}

#[test]
fn quotas_count_requests_and_costs() {
    run(include_str!("quotas.script"));
}

fn run(script: &str) {
    let services = ["s", "t"].map(Service::start);
    let mut paragraphs = script.split("\n\n");
    let setup = statements(paragraphs.next().unwrap());
    let mut failures = Vec::new();
    let needs_cleartext = |paragraph: &str| paragraph.lines().any(|line| line == "cleartext");
    for paragraph in paragraphs.filter(|it| !(is_relayed() && needs_cleartext(it))) {
        let mut case = Case::start(&services, paragraph.lines().any(|line| line == "trust"));
        for statement in setup.iter().chain(&statements(paragraph)) {
            let result = catch_unwind(AssertUnwindSafe(|| case.execute(statement)));
            if let Err(failure) = result.unwrap_or_else(|_| Err("it panicked".to_owned())) {
                let title = paragraph.lines().next().unwrap_or_default();
                failures.push(format!("{title}\n{statement}\n{failure}"));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn statements(paragraph: &str) -> Vec<String> {
    let mut statements: Vec<String> = Vec::new();
    for line in paragraph.lines().filter(|line| !line.starts_with('#')) {
        match statements.last_mut() {
            Some(last) if line.starts_with(' ') => last.extend(["\n", line]),
            _ => statements.push(line.to_owned()),
        }
    }
    statements
}

fn token(claims: &str) -> String {
    let message = [json!({"alg": "HS256"}), yaml(claims)]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, &[b'x'; 32]),
        message.as_bytes(),
    );
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// Splits off the first word.
fn word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// A backend whose response a case can set.
struct Service {
    name: &'static str,
    backend: Backend,
    /// The response, and the number of requests in the current case.
    state: Arc<Mutex<(String, usize)>>,
}

impl Service {
    fn start(name: &'static str) -> Service {
        let state = Arc::new(Mutex::new((String::new(), 0)));
        let shared = Arc::clone(&state);
        let backend = Backend::with(move |_, request, stream| {
            let (response, number) = {
                let mut state = shared.lock().unwrap();
                state.1 += 1;
                (state.0.clone(), state.1.to_string())
            };
            let parts = Parts::of(&response);
            let body = match parts.start {
                "closes" => return false,
                "stalls" => return true,
                "204" | "304" => None,
                _ => Some(parts.body.unwrap_or(&number)),
            };
            let mut raw = format!("HTTP/1.1 {} Any\r\n{}", parts.start, parts.encode(body));
            if request.bytes.starts_with("HEAD ") {
                raw.truncate(raw.find("\r\n\r\n").unwrap() + 4);
            }
            // A case states the length only to truncate the body.
            stream.write_all(raw.as_bytes()).is_ok() && !parts.has("content-length")
        });
        Service {
            name,
            backend,
            state,
        }
    }

    fn count(&self) -> usize {
        self.state.lock().unwrap().1
    }

    /// Returns the last request, or an empty string if the count is still `before`.
    fn request_since(&self, before: usize) -> String {
        let last = (self.count() > before).then(|| self.backend.seen().pop());
        last.flatten().map(|seen| seen.bytes).unwrap_or_default()
    }
}

/// The state of one paragraph.
struct Case<'a> {
    gateway: Gateway,
    services: &'a [Service; 2],
    directory: TempDir,
    kept: HashMap<String, String>,
}

impl Case<'_> {
    fn start(services: &[Service; 2], is_trusted: bool) -> Case<'_> {
        let documents = services.each_ref().map(|own| {
            *own.state.lock().unwrap() = ("200".to_owned(), 0);
            (Kind::Service, own.name, service(&[own.backend.address]))
        });
        let options = ListenerOptions {
            trusted_proxies: Vec::from_iter(is_trusted.then_some(([127, 0, 0, 1].into(), 32))),
            ..ListenerOptions::default()
        };
        let gateway = Gateway::start(options, &documents);
        let directory = tempfile::tempdir().unwrap();
        gateway.set_directory(directory.path());
        let addresses = services
            .iter()
            .map(|own| (own.name.to_owned(), own.backend.address.to_string()));
        Case {
            gateway,
            services,
            directory,
            kept: addresses.collect(),
        }
    }

    fn execute(&mut self, statement: &str) -> Result<(), String> {
        let statement = self.expand(statement);
        let (command, arguments) = word(&statement);
        let (first, rest) = word(arguments);
        match command {
            "s<" => self.services[0].state.lock().unwrap().0 = arguments.to_owned(),
            "t<" => self.services[1].state.lock().unwrap().0 = arguments.to_owned(),
            "put" => {
                let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == first);
                let (name, spec) = word(rest);
                self.gateway.put_yaml(kind.unwrap(), name, spec);
            }
            "script" => self.put_script(first, rest),
            "purge" => {
                let selector = serde_json::from_value(yaml(rest)).unwrap();
                self.gateway.purge(first, selector);
            }
            "trust" | "cleartext" => {}
            "pass" => pass(first.parse::<u64>().unwrap() * 1000),
            "sessions" => enable_sessions(&mut self.gateway),
            "token" => {
                self.kept.insert(first.to_owned(), token(rest));
            }
            "team" => self.gateway.add_team(arguments),
            "memory" => self.gateway.set_cache_memory(first.parse().unwrap()),
            "lease" => {
                let seconds = rest.parse().unwrap();
                self.gateway.renew_lease(first.parse().unwrap(), seconds);
            }
            "waiting" => return passing(|| self.exchange(arguments)),
            "metric" => pass_until(arguments, || self.gateway.has_metric(arguments)),
            "file" => fs::write(self.path(first), rest).unwrap(),
            "link" => {
                let path = self.path(first);
                let target = rest.replace("{top}", self.directory.path().to_str().unwrap());
                // The link may not exist yet.
                let _ = fs::remove_file(&path);
                std::os::unix::fs::symlink(target, path).unwrap();
            }
            "fifo" => mknodat(CWD, self.path(first), FileType::Fifo, Mode::RWXU, 0).unwrap(),
            "size" => {
                let file = fs::File::create(self.path(first)).unwrap();
                file.set_len(rest.parse().unwrap()).unwrap();
            }
            "time" => {
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(rest.parse().unwrap());
                let file = fs::File::open(self.path(first)).unwrap();
                file.set_modified(time).unwrap();
            }
            "eventually" => {
                let deadline = Deadline::default();
                while let Err(failure) = self.exchange(arguments) {
                    deadline.pause_thread(failure);
                    pass(100);
                }
            }
            _ => return self.exchange(&statement),
        }
        Ok(())
    }

    /// Replaces `{NAME}` and `{9 bytes}`.
    fn expand(&self, statement: &str) -> String {
        let mut text = statement.to_owned();
        for (name, value) in &self.kept {
            text = text.replace(&format!("{{{name}}}"), value);
        }
        while let Some((start, rest)) = text.split_once(" bytes}") {
            let (start, count) = start.rsplit_once('{').unwrap();
            text = [start, &"x".repeat(count.parse().unwrap()), rest].concat();
        }
        text
    }

    /// Returns the path of a file, after creating its directory.
    fn path(&self, relative: &str) -> PathBuf {
        let path = self.directory.path().join(relative);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn put_script(&mut self, name: &str, text: &str) {
        let (settings, source) = text.split_once('\n').unwrap();
        let mut script = yaml(settings);
        script["source"] = source.into();
        if let Some(secrets) = script.get_mut("secrets") {
            for secret in secrets.as_object_mut().unwrap().values_mut() {
                *secret = sealed(name, "script/secrets", secret.as_str().unwrap());
            }
        }
        let policy = json!({"script": script});
        self.gateway.put(&[(Kind::Policy, name, policy)]);
    }

    fn exchange(&mut self, statement: &str) -> Result<(), String> {
        let (request, expected) = statement.split_once(" => ").ok_or("`=>` is missing")?;
        let counts = self.services.each_ref().map(Service::count);
        let response = self.gateway.exchange(request);
        for item in items(expected) {
            let (message, item) = match word(item) {
                ("s>", item) => (self.services[0].request_since(counts[0]), item),
                ("t>", item) => (self.services[1].request_since(counts[1]), item),
                ("keep", name) => {
                    let value = field(&response, name).ok_or(format!("{name} is missing"))?;
                    self.kept.insert(name.to_owned(), value.to_owned());
                    continue;
                }
                _ => (response.clone(), item),
            };
            if !meets(&message, item) {
                return Err(format!("expected {item:.200} in\n{message:.2000}"));
            }
        }
        Ok(())
    }
}
