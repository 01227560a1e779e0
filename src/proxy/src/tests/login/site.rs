//! An application behind a login, with a provider whose responses a test can set.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{Arc, Mutex};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::percent_decode_str;
use raftgate_base::time;
use raftgate_model::CommandBody;
use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_table::policy::{KeySet, Provider};
use serde_json::{Value, json};

use crate::ListenerOptions;
use crate::tests::clock::pass;
use crate::tests::gateway::{Backend, Gateway, OK, field, service};
use crate::tests::node::{sealed, yaml};
use crate::tests::notation::{check, values};

/// A browser's navigation, without its request line.
pub(super) const BROWSER: &str = "Host: localhost | Accept: text/html";

pub(super) struct Site {
    pub(super) gateway: Gateway,
    pub(super) application: Backend,
    pub(super) issuer: String,
    /// The endpoints that the gateway knows after [`Site::configure`].
    pub(super) endpoints: Provider,
    /// The key that signs ID tokens.
    pub(super) key: Ed25519KeyPair,
    /// The further fields of the response to a code, in YAML.
    pub(super) tokens: String,
    provider: Backend,
    /// The status and the body of the provider's response, by path.
    pub(super) responses: Arc<Mutex<BTreeMap<String, (u16, String)>>>,
}

/// A login that has reached the provider.
pub(super) struct Attempt {
    /// The parameters of the redirect to the provider.
    pub(super) parameters: BTreeMap<String, String>,
    pub(super) cookie: String,
}

impl Site {
    /// Starts a site whose policy `staff` has these further `oidc` settings. `/open` is public.
    pub(super) fn start(settings: &str) -> Site {
        let responses = Arc::new(Mutex::new(BTreeMap::<String, (u16, String)>::new()));
        let shared = Arc::clone(&responses);
        let provider = Backend::with(move |_, request, stream| {
            let path = request.bytes.split(' ').nth(1).unwrap();
            let (status, body) = shared.lock().unwrap()[path].clone();
            let length = body.len();
            let response =
                format!("HTTP/1.1 {status} Any\r\nContent-Length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).is_ok()
        });
        let issuer = format!("http://{}", provider.address);
        let application = Backend::responding(OK);
        let options = ListenerOptions {
            trusted_proxies: vec![([127, 0, 0, 1].into(), 32)],
            ..ListenerOptions::default()
        };
        let documents = [(Service, "s", service(&[application.address]))];
        let mut site = Site {
            gateway: Gateway::start(options, &documents),
            application,
            endpoints: Provider {
                authorization_endpoint: format!("{issuer}/start?realm=1"),
                token_endpoint: format!("{issuer}/token"),
                userinfo_endpoint: Some(format!("{issuer}/user")),
                end_session_endpoint: Some(format!("{issuer}/end")),
                revocation_endpoint: Some(format!("{issuer}/revoke")),
                token_endpoint_auth_methods_supported: None,
            },
            issuer,
            key: Ed25519KeyPair::generate().unwrap(),
            tokens: "{refresh_token: first-refresh}".to_owned(),
            provider,
            responses,
        };
        site.gateway
            .apply(CommandBody::RaiseFeatureLevel(FEATURE_LEVEL_MAX));
        site.set_response("/user", 200, r#"{"sub": "ada"}"#);
        site.gateway.set_login_key("the first key");
        site.configure("staff", settings, "{}");
        let routes = [
            (
                "wiki",
                "{policies: [staff], rules: [{backendRefs: [{name: s}]}]}",
            ),
            (
                "open",
                "{rules: [{matches: [{path: {value: /open}}], backendRefs: [{name: s}]}]}",
            ),
        ];
        site.gateway
            .put(&routes.map(|(name, spec)| (Route, name, yaml(spec))));
        site
    }

    /// Writes a policy with further `oidc` settings and sections, and provides the issuer's keys.
    pub(super) fn configure(&mut self, name: &str, settings: &str, sections: &str) {
        let defaults = json!({"issuer": self.issuer, "clientId": "wiki"});
        let mut oidc = merged(defaults, settings);
        if let Some(secret) = oidc.get_mut("clientSecret") {
            let field = "authentication/oidc/clientSecret";
            *secret = sealed(name, field, secret.as_str().unwrap());
        }
        let mut policy = yaml(sections);
        policy["authentication"]["oidc"] = oidc;
        self.gateway.put(&[(Policy, name, policy)]);
        self.provide_keys();
    }

    /// Provides the issuer's keys and endpoints, as the task that fetches them does.
    pub(super) fn provide_keys(&self) {
        let point = URL_SAFE_NO_PAD.encode(self.key.public_key());
        let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": point}]}).to_string();
        for (_, login) in self.gateway.live.load().logins() {
            let set = KeySet::parse(keys.as_bytes(), time::wall()).unwrap();
            let set = set.with_provider(Some(self.endpoints.clone()));
            self.gateway.issuer_keys.set(login.tokens.keys.clone(), set);
        }
    }

    pub(super) fn set_response(&self, path: &str, status: u16, body: &str) {
        let mut responses = self.responses.lock().unwrap();
        responses.insert(path.to_owned(), (status, body.to_owned()));
    }

    /// Returns the provider's last request for `path`, or an empty string.
    pub(super) fn request_for(&self, path: &str) -> String {
        let mut requests = self.provider.seen().into_iter().map(|seen| seen.bytes);
        let last = requests.rfind(|request| request.split(' ').nth(1) == Some(path));
        last.unwrap_or_default()
    }

    /// Opens `target` in a browser without a session.
    pub(super) fn begin(&self, target: &str) -> Attempt {
        let request = format!("GET {target} | {BROWSER}");
        Attempt::of(&self.gateway.expect(&request, "302"))
    }

    /// Returns the number of the provider's requests for `path`.
    pub(super) fn calls(&self, path: &str) -> usize {
        let seen = self.provider.seen().into_iter();
        seen.filter(|seen| seen.bytes.split(' ').nth(1) == Some(path))
            .count()
    }

    /// Returns a token of the provider for `ada`, with these changes of its claims.
    pub(super) fn token(&self, nonce: Option<&str>, changes: &str) -> String {
        let claims = json!({
            "iss": self.issuer, "aud": "wiki", "exp": 9_999_999_999_u64, "nonce": nonce,
            "sub": "ada", "email": "ada@example.com",
        });
        let parts = [json!({"alg": "EdDSA"}), merged(claims, changes)];
        let signed = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    /// Lets the provider issue an ID token with these changes, and the other `tokens` of the site.
    pub(super) fn issue(&self, attempt: &Attempt, changes: &str) {
        let id_token = self.token(Some(&attempt.parameters["nonce"]), changes);
        let tokens = json!({"access_token": "access", "id_token": id_token});
        self.set_response("/token", 200, &merged(tokens, &self.tokens).to_string());
    }

    /// Lets the provider renew a session, with these changes of the claims and of the other tokens.
    pub(super) fn renew_with(&self, changes: &str, tokens: &str) {
        let defaults = json!({"access_token": "renewed", "id_token": self.token(None, changes)});
        self.set_response("/token", 200, &merged(defaults, tokens).to_string());
    }

    /// Returns from the provider with `query` and the attempt's state.
    pub(super) fn call_back(&self, attempt: &Attempt, query: &str) -> String {
        let state = &attempt.parameters["state"];
        let cookie = &attempt.cookie;
        self.gateway.exchange(&format!(
            "GET /.raftgate/callback?{query}&state={state} | {BROWSER} | Cookie: {cookie}"
        ))
    }

    /// Runs a whole login with these changes of the claims, and returns the last response.
    pub(super) fn log_in(&self, changes: &str) -> String {
        let attempt = self.begin("/");
        self.issue(&attempt, changes);
        self.call_back(&attempt, "code=c")
    }

    /// Logs in, and returns the session's cookies.
    #[track_caller]
    pub(super) fn session(&self, changes: &str) -> String {
        // The time of its login identifies a session.
        pass(1);
        let response = self.log_in(changes);
        check(&response, "302");
        jar(&response)
    }

    /// Sends a GET with `cookie`, and returns the response.
    pub(super) fn visit(&self, cookie: &str) -> String {
        self.gateway
            .exchange(&format!("GET / | Host: localhost | Cookie: {cookie}"))
    }

    /// Returns the request that the application gets for a session.
    #[track_caller]
    pub(super) fn forwarded(&self, cookie: &str) -> String {
        check(&self.visit(cookie), "200");
        self.application.seen().pop().unwrap().bytes
    }
}

impl Attempt {
    pub(super) fn of(redirect: &str) -> Attempt {
        let (_, query) = field(redirect, "location")
            .unwrap()
            .split_once('?')
            .unwrap();
        Attempt {
            parameters: form(query),
            cookie: cookies(redirect).pop().unwrap(),
        }
    }
}

/// Applies changes in YAML to an object. `null` removes a field.
fn merged(mut object: Value, changes: &str) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(yaml(changes).as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

/// Decodes a query or a form.
pub(super) fn form(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split('&').map(|pair| {
        let (name, value) = pair.split_once('=').unwrap();
        let value = percent_decode_str(value).decode_utf8().unwrap();
        (name.to_owned(), value.into_owned())
    });
    pairs.collect()
}

/// Returns the cookies that a response sets, without their attributes.
pub(super) fn cookies(response: &str) -> Vec<String> {
    let lines = values(response, "set-cookie").into_iter();
    lines
        .map(|line| line.split(';').next().unwrap().to_owned())
        .collect()
}

/// Returns the `Cookie` value for the cookies that a response sets, and does not delete.
pub(super) fn jar(response: &str) -> String {
    let mut cookies = cookies(response);
    cookies.retain(|cookie| !cookie.ends_with('='));
    cookies.join("; ")
}

/// Returns a token that cannot be compressed.
pub(super) fn opaque(length: usize) -> String {
    let mut random = fastrand::Rng::with_seed(length as u64);
    (0..length).map(|_| random.alphanumeric()).collect()
}
