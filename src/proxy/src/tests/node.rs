//! The inputs that a real node's configuration, cluster and controllers provide to the proxy.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::time;
use raftgate_config::{ListenerTlsConfig, LocalConfig};
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::Stored as _;
use raftgate_model::access::{AccessChange, Token};
use raftgate_model::login::{KEY_ID, LoginKey, Logout};
use raftgate_model::purge::{Purge, Selector};
use raftgate_model::spec::{ListenerRole, StreamMode};
use raftgate_model::{Command, CommandBody, Digest, Kind, Name, StatusChanges, Timestamp};
use raftgate_observe::RequestSinks;
use raftgate_table::OpenListener;
use raftgate_table::acme::secret_location;
use serde_json::{Value, json};

use super::authority;
use super::gateway::Gateway;
use crate::tests::clock::pass;
use crate::{ListenerOptions, Tls, bind};

/// Parses a document in YAML.
pub(super) fn yaml(text: &str) -> Value {
    serde_norway::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Returns the stored form of a secret in a policy's `field`.
pub(super) fn sealed(policy: &str, field: &str, secret: &str) -> Value {
    let location = SecretLocation {
        kind: Kind::Policy,
        name: &Name::new(policy).unwrap(),
        field,
    };
    let sealed = authority::keyring().seal(location, secret, None).unwrap();
    json!(sealed.document())
}

impl Gateway {
    /// Starts a gateway whose listeners share a port. A listener without a mode serves HTTPS.
    pub(super) fn with_modes(
        listeners: &[(ListenerOptions, Option<StreamMode>)],
        sinks: RequestSinks,
    ) -> Gateway {
        let role_of = |mode| ListenerRole {
            stream: mode,
            ..ListenerRole::default()
        };
        let mut all = listeners.iter().map(|(options, mode)| {
            let tls = || Tls::with_role(&ListenerTlsConfig::default(), true, &role_of(*mode));
            ListenerOptions {
                tls: (*mode != Some(StreamMode::Tcp)).then(|| tls().unwrap()),
                ..options.clone()
            }
        });
        let mut bound = bind(all.next().unwrap(), "127.0.0.1:0".parse().unwrap(), 1).unwrap();
        all.for_each(|options| bound.share(options));
        let address = bound.address();
        let roles = listeners.iter().map(|(options, mode)| {
            OpenListener::new(
                &options.name,
                address,
                options.hostname.clone(),
                role_of(*mode),
            )
        });
        bound.set_roles(roles.collect());
        Gateway::serving(bound, &[], sinks)
    }

    /// Starts a gateway whose listener `only` has `routes: Named`.
    pub(super) fn with_named_routes() -> Gateway {
        Gateway::with_role(ListenerRole {
            is_named: true,
            ..ListenerRole::default()
        })
    }

    pub(super) fn with_role(role: ListenerRole) -> Gateway {
        let options = ListenerOptions {
            name: "only".to_owned(),
            ..ListenerOptions::default()
        };
        let mut bound = bind(options, "127.0.0.1:0".parse().unwrap(), 1).unwrap();

        bound.set_roles([OpenListener::new("only", bound.address(), None, role)].into());
        Gateway::serving(bound, &[], RequestSinks::default())
    }

    /// Writes one resource, whose spec is in YAML.
    pub(super) fn put_yaml(&mut self, kind: Kind, name: &str, spec: &str) {
        self.put(&[(kind, name, yaml(spec))]);
    }

    /// Makes `directory/www` the root `www`, and `directory/data` the node's data directory.
    pub(super) fn set_directory(&self, directory: &Path) {
        self.configure(|config| {
            config.roots = [(Name::new("www").unwrap(), directory.join("www"))].into();
            config.private_paths = vec![("the data directory", directory.join("data"))];
        });
    }

    /// Sets `cache.memory`.
    pub(super) fn set_cache_memory(&self, bytes: u64) {
        self.configure(|config| config.cache_memory = Some(bytes));
    }

    pub(super) fn configure(&self, change: impl FnOnce(&mut LocalConfig)) {
        let mut config = raftgate_config::NodeConfig::clone(&self.settings.get());
        change(&mut config.local);
        self.settings.set(config);
    }

    /// Confirms that this ephemeral node is the member `id` for the next `seconds` seconds.
    pub(super) fn renew_lease(&self, id: u64, seconds: u64) {
        pass(1);
        let timeout = Duration::from_secs(seconds);
        self.membership.renew(id, time::now(), timeout);
    }

    /// Returns true if the metrics have exactly this line.
    pub(super) fn has_metric(&self, line: &str) -> bool {
        self.metrics.render().lines().any(|own| own == line)
    }

    pub(super) fn purge(&mut self, route: &str, selector: Selector) {
        let changes = Purge::changes(self.state.status(), route, vec![selector], |_| true);
        self.change_status(changes);
    }

    /// Stores the key of the login cookies, as the leader does.
    pub(super) fn set_login_key(&mut self, secret: &str) {
        let key = LoginKey::key(KEY_ID);
        let copy = authority::keyring().seal(secret_location(&key), secret, None);
        let copies = vec![copy.unwrap()];
        self.change_status(vec![LoginKey { copies }.put(KEY_ID)]);
    }

    /// Ends the sessions of one user, or of all users.
    pub(super) fn log_out(&mut self, policy: &str, user: Option<&str>) {
        let policy = Name::new(policy).unwrap();
        let changes = Logout::changes(self.state.status(), &policy, user, Timestamp(1));
        self.change_status(changes);
    }

    /// Sends a raw request while the logouts in the queue are committed. Returns the response, and their
    /// number.
    pub(super) fn with_logouts_written(&mut self, request: String) -> (String, usize) {
        let mut stream = std::net::TcpStream::connect(self.address).unwrap();
        let client = std::thread::spawn(move || {
            stream.write_all(request.as_bytes()).unwrap();
            let mut response = Vec::new();
            // An unread request can reset the connection after the response.
            drop(stream.read_to_end(&mut response));
            String::from_utf8(response).unwrap()
        });
        let mut written = 0;
        super::gateway::block_until("the response", || {
            if let Ok((logout, confirm)) = self.queued_logouts.try_recv() {
                self.change_status(logout.changes(self.state.status(), Timestamp(1)));
                confirm.send(()).unwrap();
                written += 1;
            }
            client.is_finished()
        });
        (client.join().unwrap(), written)
    }

    /// Creates the account of a team, whose scope is in YAML.
    pub(super) fn add_team(&mut self, scope: &str) {
        let token = Token::new("0123456789abcdef", Digest([0; 32]), Timestamp(1), None);
        let document = json!({"role": "editor", "scope": yaml(scope)});
        let team = AccessChange::Put {
            document: document.to_string().into(),
            expected: None,
        };
        for (name, change) in [("admin", AccessChange::Initialize(token)), ("team", team)] {
            self.apply(CommandBody::ChangeAccess {
                account: Name::new(name).unwrap(),
                change,
                idempotency: None,
            });
        }
    }

    fn change_status(&mut self, documents: Vec<(String, Option<Bytes>)>) {
        self.apply(CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents,
        }));
    }

    pub(super) fn apply(&mut self, body: CommandBody) {
        self.state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".into(),
            body,
        });
        self.publish();
    }
}
