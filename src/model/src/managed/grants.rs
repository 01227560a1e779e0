//! The field `policies` of a `Discovery`, which gives each namespace the rights of a team.

use serde_json::{Value, json};

use super::{namespace, namespace_prefix, validated};
use crate::access::{SCRIPTS, Scope};
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::{AllowedHosts, HostAddresses, parse_policy};
use crate::{Kind, Name, ResourceKey};

const HOST: &str = "Host/";

/// The rights that namespaces have in addition to the basic ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants(Vec<Grant>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Grant {
    namespaces: Vec<String>,
    entries: Vec<String>,
    /// The number of objects, and their bytes.
    limits: [Option<u32>; 2],
}

/// The rights of one namespace.
#[derive(Debug)]
pub struct Rights {
    namespace: String,
    scope: Scope,
    hosts: AllowedHosts,
    /// The maximum number of objects, and the maximum size of their specs.
    pub limits: [Option<u32>; 2],
}

impl Grants {
    pub(crate) fn field() -> Field {
        let limit = |name, doc| Field::new(name, Type::Integer(0..=u32::MAX), doc);
        let limits = Type::object([
            limit(
                "resources",
                "The number of RequestPolicies, BackendPolicies and Consumers in each namespace.",
            ),
            limit("bytes", "The size of their specs as JSON."),
        ]);
        let grant = Type::object([
            Field::required(
                "namespaces",
                Type::text(63).list(1024),
                "The namespaces, or `*` for all.",
            ),
            Field::new(
                "use",
                Type::text(258).list(64),
                "`Scripts` allows scripts. `Host/NAME` allows a token issuer or an ExternalName \
                 Service. A wildcard in the name allows only issuers with public addresses.",
            ),
            Field::new(
                "limits",
                limits,
                "The limits, of which the highest applies. The oldest objects come first. \
                 Defaults to none.",
            ),
        ]);
        let grants = Field::new(
            "grants",
            grant.list(64),
            "The rights that namespaces have in addition to the basic ones.",
        );
        Field::new(
            "policies",
            Type::object([grants]),
            "Reads RequestPolicies, BackendPolicies and Consumers from Kubernetes.",
        )
    }

    pub(crate) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<Grants> {
        Some(Grants(cursor.object(report)?.each("grants", grant, report)))
    }

    /// Returns the rights of a namespace of `discovery`.
    pub fn of(&self, discovery: &Name, namespace: &str) -> Rights {
        let covers = |grant: &&Grant| {
            grant
                .namespaces
                .iter()
                .any(|it| it == "*" || it == namespace)
        };
        let own = self.0.iter().filter(covers);
        let entries = own.clone().flat_map(|it| &it.entries);
        let hosts = entries.clone().filter_map(|it| it.strip_prefix(HOST));
        Rights {
            namespace: namespace.to_owned(),
            scope: Scope {
                prefixes: vec![namespace_prefix(discovery, namespace)],
                r#use: entries.filter(|it| *it == SCRIPTS).cloned().collect(),
                ..Scope::default()
            },
            hosts: AllowedHosts::new(hosts.map(str::to_owned).collect()),
            limits: [0, 1].map(|index| own.clone().filter_map(|it| it.limits[index]).max()),
        }
    }
}

fn grant(cursor: &Cursor<'_>, report: &mut Report) -> Option<Grant> {
    let object = cursor.object(report)?;
    let name = |text: &str| {
        if text == "*" {
            Ok(text.to_owned())
        } else {
            namespace(text)
        }
    };
    let entry = |text: &str| match text.strip_prefix(HOST) {
        Some(host) => AllowedHosts::entry(host).map(|host| format!("{HOST}{host}")),
        None if text == SCRIPTS => Ok(text.to_owned()),
        None => Err(format!("must be {SCRIPTS}, or {HOST} and a hostname")),
    };
    object.require("namespaces", report)?;
    let limits = object.optional("limits", |it| it.object(report))?;
    Some(Grant {
        namespaces: object.each("namespaces", |it, report| it.read(name, report), report),
        entries: object.each("use", |it, report| it.read(entry, report), report),
        limits: ["resources", "bytes"].map(|name| limits.as_ref()?.get(name)?.integer(report)),
    })
}

impl Rights {
    /// Returns the advice for an entry of `use` that the namespace lacks.
    fn lacks(&self, entry: &str) -> String {
        let namespace = &self.namespace;
        format!(
            "the namespace needs a grant; add {{namespaces: [{namespace}], use: [{entry}]}} to \
             the chart's value `policies.grants`"
        )
    }

    /// Returns the advice for a host that the namespace lacks.
    pub fn lacks_host(&self, host: &str) -> String {
        self.lacks(&format!("{HOST}{host}"))
    }

    /// Checks that requests may be sent to an external host. A wildcard is not enough, because nodes
    /// resolve the names of endpoints without limiting their addresses.
    ///
    /// # Errors
    ///
    /// Returns the grant that is missing.
    pub fn check_backend(&self, host: &str) -> Result<(), String> {
        match self.hosts.addresses_of(host) {
            Some(HostAddresses::Any) => Ok(()),
            _ => Err(self.lacks_host(host)),
        }
    }

    /// Checks a converted spec as a team's would be checked, and limits the hosts of its issuers.
    /// `permitted` has the resources of other namespaces that it may refer to.
    ///
    /// # Errors
    ///
    /// Returns the field or the grant that exceeds the rights.
    pub fn admit(
        &self,
        key: &ResourceKey,
        spec: &mut Value,
        permitted: &[Name],
    ) -> Result<(), String> {
        // All fields of a consumer are confined to its namespace.
        if key.kind == Kind::Consumer {
            return Ok(());
        }
        if !spec["script"].is_null() && self.scope.r#use.is_empty() {
            return Err(self.lacks(SCRIPTS));
        }
        let mut scope = self.scope.clone();
        scope
            .prefixes
            .extend(permitted.iter().map(ToString::to_string));
        // The offer only lets other namespaces name the policy.
        let mut checked = spec.clone();
        checked.as_object_mut().map(|it| it.remove("offeredTo"));
        let checked = scope.check_fields(key, checked.to_string().as_bytes(), true);
        checked.map_err(|error| error.to_string())?;
        let methods = &spec["authentication"];
        if ["jwt", "oidc", "introspection"]
            .iter()
            .all(|name| methods[name].is_null())
        {
            return Ok(());
        }
        spec["authentication"]["allowedHosts"] = json!(self.hosts.entries());
        // Admission reports the errors of an invalid spec. Nodes check each URL again.
        let Ok(Ok(parsed)) = validated(key.kind, spec.clone()).map(|it| parse_policy(&it)) else {
            return Ok(());
        };
        let policy = &parsed.spec;
        let issuers = policy.authentication.iter().flat_map(|it| &it.jwt);
        let issuers = issuers.chain(policy.login.iter().map(|it| &it.tokens));
        let of_provider = policy
            .tokens
            .introspection
            .iter()
            .map(|provider| &provider.endpoint);
        let sources = issuers.map(|issuer| &issuer.keys).chain(of_provider);
        let refused = sources.filter_map(|source| self.hosts.refused_host(&source.url()?));
        refused
            .map(|host| self.lacks_host(&host))
            .next()
            .map_or(Ok(()), Err)
    }
}
