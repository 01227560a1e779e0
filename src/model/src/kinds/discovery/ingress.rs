//! The settings of the Ingress controller.

use super::kubernetes::{Front, address, service_name};
use crate::managed::namespace;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type, host};
use crate::{Name, hostname};

const TEXT: Type = Type::Text(1..=253);
const PORT: Type = Type::Integer(1..=65_535);
const WRITES: [(&str, StatusWrites); 3] = [
    ("Auto", StatusWrites::Auto),
    ("Always", StatusWrites::Always),
    ("Never", StatusWrites::Never),
];

/// The field `ingress` of a `Discovery`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressSettings {
    /// The IngressClass.
    pub class: String,
    /// The listeners that serve the Ingresses. If empty, the controller has its own.
    pub listeners: Vec<Name>,
    /// The port that the own listener for HTTP binds.
    pub http_port: u16,
    /// The port that the own listeners for HTTPS bind.
    pub https_port: u16,
    /// The load balancers in front of the own listeners.
    pub front: Front,
    /// The namespace and name of the Service through which clients come.
    pub service: Option<(String, String)>,
    /// The addresses for the status, instead of that Service's.
    pub addresses: Vec<String>,
    /// The namespace and name of the Secret for hosts without a certificate.
    pub default_certificate: Option<(String, String)>,
    /// The condition for writing the status.
    pub status: StatusWrites,
    /// The annotations that count as absent.
    pub ignored: Vec<String>,
    /// The hosts outside the cluster that `auth-url` may name.
    pub auth_hosts: Vec<String>,
    /// Whether the annotation `ssl-passthrough` applies.
    pub allows_passthrough: bool,
    /// Whether a guarded `ImplementationSpecific` path also covers the paths that merely start with its text.
    pub keeps_guarded_prefixes: bool,
    hostnames: Vec<String>,
}

/// The condition for writing the address into the status of Ingresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusWrites {
    /// The IngressClass must name a controller of raftgate.
    Auto,
    /// There is no condition.
    Always,
    /// The status is left to another controller.
    Never,
}

impl IngressSettings {
    /// Returns true if Ingresses may have this host, which is empty for all hosts.
    pub fn allows(&self, host: &str) -> bool {
        let covers = |it: &String| it == host || hostname::specificity(Some(it), host).is_some();
        self.hostnames.is_empty() || self.hostnames.iter().any(covers)
    }
}

pub(super) fn field() -> Field {
    let fields = [
        Field::new(
            "class",
            TEXT,
            "The IngressClass. If it is the default class, Ingresses without a class are served \
             too.",
        )
        .or("raftgate"),
        Field::new(
            "status",
            Type::choice(&WRITES),
            "Whether Ingresses get the address in their status. With `Auto`, the `controller` of \
             the class must start with `raftgate.internal/`.",
        )
        .or("Auto"),
        Field::new(
            "service",
            TEXT,
            "The Service whose address that is, as `NAMESPACE/NAME`.",
        ),
        Field::new(
            "addresses",
            TEXT.list(16),
            "The IP addresses or hostnames for the status, instead of the Service's.",
        ),
        Field::new(
            "defaultCertificate",
            TEXT,
            "The Secret for all hosts without a certificate, as `NAMESPACE/NAME`.",
        ),
        Field::new(
            "hostnames",
            TEXT.list(1024),
            "The hosts and wildcards that Ingresses may take. Defaults to all, including rules \
             without a host.",
        ),
        Field::new(
            "ignoreAnnotations",
            Type::text(317).list(256),
            "The annotations that count as absent, even if they may restrict access. \
             `NAMESPACE/INGRESS:ANNOTATION` applies to one Ingress.",
        ),
        Field::new(
            "sslPassthrough",
            Type::Bool,
            "Whether `ssl-passthrough` applies. Set it to `false` if ingress-nginx runs without \
             `--enable-ssl-passthrough`.",
        )
        .or(true),
        Field::new(
            "keepGuardedPrefixes",
            Type::Bool,
            "Whether a guarded `ImplementationSpecific` path such as `/admin` also covers \
             `/admin.php`, unlike in ingress-nginx.",
        )
        .or(true),
        Field::new(
            "authHosts",
            TEXT.list(256),
            "The hosts that `auth-url` may name, besides Services and the Ingress's own host.",
        ),
        Field::new(
            "listeners",
            Type::Name.list(64),
            "Existing listeners that serve the Ingresses. Without them, the controller creates \
             its own, with the next four fields.",
        ),
        Field::new("httpPort", PORT, "The port that nodes bind for port 80.").or(80),
        Field::new("httpsPort", PORT, "The port that nodes bind for port 443.").or(443),
    ];
    Field::new(
        "ingress",
        Type::object(fields.into_iter().chain(Front::fields())),
        "Runs the Ingress controller.",
    )
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<IngressSettings> {
    let object = cursor.object(report)?;
    let listeners: Vec<Name> = object.each("listeners", Cursor::name, report);
    let of_own = [
        "httpPort",
        "httpsPort",
        "proxyProtocol",
        "proxyProtocolFrom",
        "trustedProxies",
        "http3",
    ];
    for field in of_own
        .into_iter()
        .filter_map(|it| object.get(it))
        .filter(|_| !listeners.is_empty())
    {
        field.fail(
            report,
            "cannot be combined with `listeners`, which have their own settings",
        );
    }
    let [http_port, https_port] =
        ["httpPort", "httpsPort"].map(|it| u16::try_from(object.integer(it, report)?).ok());
    if http_port.is_some() && http_port == https_port {
        cursor.fail(
            report,
            "needs different values for `httpPort` and `httpsPort`",
        );
    }
    let pattern = |text: &str| match text.strip_prefix("*.") {
        Some(suffix) => host::hostname(suffix).map(|it| format!("*.{it}")),
        None => host::hostname(text),
    };
    Some(IngressSettings {
        hostnames: object.each("hostnames", |it, report| it.read(pattern, report), report),
        addresses: object.each("addresses", |it, report| it.read(address, report), report),
        auth_hosts: object.each("authHosts", |it, report| it.read(address, report), report),
        ignored: object.each(
            "ignoreAnnotations",
            |it, report| it.string(report).map(str::to_owned),
            report,
        ),
        service: object.optional("service", |it| it.read(service_name, report))?,
        default_certificate: object
            .optional("defaultCertificate", |it| it.read(secret_name, report))?,
        allows_passthrough: object.boolean("sslPassthrough", report)?,
        keeps_guarded_prefixes: object.boolean("keepGuardedPrefixes", report)?,
        class: object.string("class", report)?.to_owned(),
        status: object.choice("status", &WRITES, report)?,
        front: Front::parse(&object, report)?,
        http_port: http_port?,
        https_port: https_port?,
        listeners,
    })
}

fn secret_name(text: &str) -> Result<(String, String), &'static str> {
    let parts = text
        .split_once('/')
        .filter(|(_, name)| Name::new(name).is_ok());
    let parts = parts.and_then(|(first, name)| Some((namespace(first).ok()?, name.to_owned())));
    parts.ok_or("must be the namespace and name of a Secret, such as \"gateway/wildcard\"")
}
