//! A made-up request, and its way to a rule.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use http::{HeaderMap, Method};
use itertools::Itertools as _;
use raftgate_model::hostname::taking;
use raftgate_model::spec::{ListenerRole, Subject};
use serde_json::Value;

use raftgate_table::decision::{Decision, Facts};
use raftgate_table::{Matched, OpenListener, RequestView, Snapshot};

/// A listener as witnesses see it. The table does not know those from a node's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileListener {
    /// The name, the address and the host.
    pub open: OpenListener,
    /// Whether it uses TLS.
    pub is_secured: bool,
    /// Whether it redirects all requests to HTTPS, so that no rule gets any.
    pub redirects: bool,
}

/// The socket to which a client connects. It outlasts the renaming of a listener.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Entrance {
    Port(u16),
    /// A listener whose port is not known, such as one in another node's file.
    Named(String),
}

/// A made-up request or connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    pub(super) entrance: Entrance,
    /// The host, or the server name of a connection.
    pub host: String,
    /// The method.
    pub method: Method,
    /// The normalised path.
    pub path: String,
    /// The query.
    pub query: Option<String>,
    /// The headers.
    pub headers: HeaderMap,
}

/// A table with its listeners.
pub(super) struct Site<'t> {
    pub(super) table: &'t Arc<Snapshot>,
    pub(super) entrances: BTreeMap<Entrance, Vec<FileListener>>,
}

/// A witness that has found its listener and its rule.
pub(super) struct Arrival<'a> {
    pub(super) listener: &'a FileListener,
    pub(super) request: RequestView<'a>,
    pub(super) matched: Matched,
}

impl<'t> Site<'t> {
    /// Groups the listeners of a table and of a node's file. `named` has those that rules name.
    pub(super) fn new<'n>(
        table: &'t Arc<Snapshot>,
        of_file: &[FileListener],
        named: impl Iterator<Item = &'n str>,
    ) -> Site<'t> {
        let open = |name: &str, port, hostname, role| {
            OpenListener::new(name, ([0; 4], port).into(), hostname, role)
        };
        let resources = table.listeners.iter().map(|(name, resource)| {
            let spec = &resource.spec;
            FileListener {
                open: open(
                    name.as_str(),
                    spec.bind_port,
                    spec.hostname.clone(),
                    spec.role.clone(),
                ),
                is_secured: spec.tls.is_some(),
                redirects: spec.redirect_to_https.is_some(),
            }
        });

        let unknown =
            named.filter(|name| of_file.iter().all(|listener| listener.open.name() != *name));
        let unknown = unknown.map(|name| FileListener {
            open: open(name, 0, None, ListenerRole::default()),
            is_secured: false,
            redirects: false,
        });
        let mut entrances: BTreeMap<_, Vec<FileListener>> = BTreeMap::new();
        for listener in of_file.iter().cloned().chain(resources).chain(unknown) {
            let address = listener.open.address;
            let port = Entrance::Port(address.port());
            // Two addresses can have the same port and host.
            let mut sharing = entrances.get(&port).into_iter().flatten();
            let is_apart = sharing.any(|other| {
                other.open.address != address && other.open.hostname == listener.open.hostname
            });
            let entrance = if address.port() == 0 || is_apart || listener.open.role.is_udp() {
                Entrance::Named(listener.open.name().to_owned())
            } else {
                port
            };
            entrances.entry(entrance).or_default().push(listener);
        }
        Site { table, entrances }
    }

    /// Returns the site with one of each set of entrances that treat all requests alike. Those of
    /// `other` are preferred.
    pub(super) fn distinct(&self, other: &Site<'_>) -> Site<'t> {
        let table = self.table;
        let traits = |FileListener {
                          open, redirects, ..
                      }: &FileListener| {
            let name = open.name();
            let is_unique = open.role.stream.is_some() || table.has_own_rules(name);
            (
                is_unique.then(|| name.to_owned()),
                open.hostname.clone(),
                open.role.is_named,
                *redirects,
            )
        };
        let all = self
            .entrances
            .iter()
            .sorted_by_key(|(entrance, listeners)| {
                other.entrances.get(entrance) != Some(listeners)
            });
        let distinct = all.unique_by(|(_, listeners)| listeners.iter().map(traits).collect_vec());
        Site {
            table,
            entrances: distinct
                .map(|(entrance, listeners)| (entrance.clone(), listeners.clone()))
                .collect(),
        }
    }

    /// Returns the listener and the rule that get a witness.
    pub(super) fn receive<'a>(&'a self, witness: &'a Witness) -> Option<Arrival<'a>> {
        let is_connection = witness.method == Method::CONNECT;
        let sharing = self.entrances.get(&witness.entrance)?.iter();
        let sharing =
            sharing.filter(|listener| listener.open.role.stream.is_some() == is_connection);
        let listener = taking(
            sharing,
            |listener| listener.open.hostname.as_deref(),
            &witness.host,
        )
        .filter(|listener| !listener.redirects)?;
        let request = RequestView {
            listener: listener.open.name(),
            host: &witness.host,
            path: &witness.path,
            query: witness.query.as_deref(),
            method: &witness.method,
            headers: &witness.headers,
        };
        let matched = if is_connection {
            self.table.find_stream(&listener.open, request.host)?.0
        } else {
            Arc::clone(self.table)
                .answer_among(listener.open.routes(), &request)
                .ok()?
        };
        Some(Arrival {
            listener,
            request,
            matched,
        })
    }
}

impl Arrival<'_> {
    pub(super) fn is_connection(&self) -> bool {
        self.listener.open.role.stream.is_some()
    }

    /// Returns the decision for each backend and fallback.
    pub(super) fn decisions(&self) -> Vec<Decision<'_>> {
        let facts = Facts {
            is_connection: self.is_connection(),
            ..Facts::default()
        };
        let choices = self.matched.resolve_all(&self.request, &facts);
        choices
            .into_iter()
            .flat_map(|choice| choice.decisions)
            .collect()
    }
}

/// Quotes a word for a shell, if it needs that.
fn quoted(word: &str) -> String {
    if word
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/:.-_".contains(&byte))
    {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns the value at a JSON pointer, after creating the objects on the way.
fn member<'a>(document: &'a mut Value, pointer: &str) -> &'a mut Value {
    pointer.split('/').skip(1).fold(document, |parent, key| {
        if !parent.is_object() {
            *parent = Value::Null;
        }
        &mut parent[key.replace("~1", "/").replace("~0", "~")]
    })
}

/// Writes the command that sends the request.
impl fmt::Display for Arrival<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestView {
            listener,
            host,
            path,
            query,
            method,
            headers,
        } = self.request;
        if self.is_connection() {
            return write!(f, "a connection to listener {listener}");
        }
        f.write_str("`curl ")?;
        if method != Method::GET || headers.keys().any(Subject::is_field) {
            write!(f, "-X {method} ")?;
        }
        let mut body = Value::Null;
        let mut origin = String::new();
        for (name, value) in headers {
            let computed = || {
                String::from_utf8_lossy(&Subject::decode(value).unwrap_or_default()).into_owned()
            };
            match Subject::of(name) {
                Subject::Address => origin = format!(" from {}", computed()),
                Subject::Field(pointer) => *member(&mut body, &pointer) = computed().into(),
                Subject::Header(_) => {
                    let value = String::from_utf8_lossy(value.as_bytes());
                    write!(f, "-H {} ", quoted(&format!("{name}: {value}")))?;
                }
            }
        }
        if !body.is_null() {
            write!(f, "--json {} ", quoted(&body.to_string()))?;
        }
        let mut url = match (self.listener.is_secured, self.listener.open.port()) {
            (false, 0 | 80) => format!("http://{host}{path}"),
            (true, 0 | 443) => format!("https://{host}{path}"),
            (false, port) => format!("http://{host}:{port}{path}"),
            (true, port) => format!("https://{host}:{port}{path}"),
        };
        url.extend(query.into_iter().flat_map(|query| ["?", query]));
        write!(f, "{}`{origin}", quoted(&url))
    }
}
