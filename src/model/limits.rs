//! Limits that are constants of the protocol: every node of a cluster must hold the same ones, for `apply` refuses by them.

use std::time::Duration;

/// The highest feature level that this version knows: what commands, State and snapshots may hold. A cluster is raised to a level once every
/// member knows it, and no version that does not can come in after that.
///
/// | level | what it brought |
/// |---|---|
/// | 1 | `GRPCRoute`, and staged uploads |
/// | 2 | `Certificate`, and services over TLS |
/// | 3 | a rollback that restores `createdRevision` |
/// | 4 | `RequestRedirect` as a filter of a `backendRef` |
/// | 5 | `healthCheck` of a service |
/// | 6 | `limits` and `breaker` of a service |
/// | 7 | endpoints that register themselves |
/// | 8 | `Discovery`, and `discovery` of a service |
/// | 9 | `Policy` and `Consumer`, and what names them |
/// | 10 | `rateLimit` of a policy |
/// | 11 | `tls` and a key for a `Discovery` of type DNS |
/// | 12 | `tls` and `queryParam` of a token issuer; `exemptPreflights` of `authentication` |
/// | 13 | `priority` of endpoints; `headers` and `statuses` of health checks; `records`, `routes.tags` and `routes.metadata` of a `Discovery` |
pub const FEATURE_LEVEL_MAX: u32 = if cfg!(feature = "next-format") {
    14
} else {
    13
};

/// The feature level of endpoint priorities, of `headers` and `statuses` of health checks, and of
/// `records`, `routes.tags` and `routes.metadata` of a `Discovery`.
pub const DEPLOY_OPTIONS_LEVEL: u32 = 13;

/// The feature level of `tls` and `queryParam` of a token issuer, and of `exemptPreflights`.
pub const LOGIN_OPTIONS_LEVEL: u32 = 12;

/// The feature level of DNS registries that are asked over TLS or with a key.
pub const SECURED_DNS_LEVEL: u32 = 11;

/// The feature level of `rateLimit` of a policy, and of what members tell each other about it.
pub const RATE_LIMIT_LEVEL: u32 = 10;

/// The feature level of [`super::Kind::Policy`] and [`super::Kind::Consumer`], and of routes and services that name policies.
pub const POLICY_LEVEL: u32 = 9;

/// The feature level of [`super::Kind::Discovery`] and of endpoints that come from registries.
pub const DISCOVERY_LEVEL: u32 = 8;

/// The feature level of [`super::CommandBody::ChangeEndpoints`].
pub const ENDPOINTS_LEVEL: u32 = 7;

/// The feature level of [`super::Operation::Restore`].
pub const RESTORE_LEVEL: u32 = 3;

/// Operations in one transaction.
pub const TRANSACTION_OPERATIONS_MAX: usize = 10_000;

/// Bytes of one transaction: names and documents of its operations together.
pub const TRANSACTION_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Uploads that are staged at one time.
pub const UPLOADS_MAX: usize = 8;

/// Operations of all staged uploads together.
pub const STAGED_OPERATIONS_MAX: usize = 2_000_000;

/// Bytes of all staged uploads together: names and documents.
pub const STAGED_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// How long a staged upload is kept at least after its last chunk, by the State's clock.
pub const UPLOAD_RETENTION: Duration = Duration::from_secs(600);

/// Bytes of one document (a resource's canonical spec).
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// Characters of a resource's name.
pub const NAME_CHARS_MAX: usize = 253;

/// Bytes of an idempotency key, the caller's scope included.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 512;

/// How long an idempotency key is remembered at least, by the State's clock.
pub const IDEMPOTENCY_RETENTION: Duration = Duration::from_secs(600);

/// Idempotency keys remembered at most.
pub const IDEMPOTENCY_KEYS_MAX: usize = 100_000;

/// Bytes of the idempotency memory at most.
pub const IDEMPOTENCY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Revisions that history keeps at most.
pub const HISTORY_REVISIONS_MAX: usize = 10_000;

/// Bytes that history keeps at most; the newest revision is always kept.
pub const HISTORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// How far one command may move the State's clock forward, once it runs: a proposer whose clock jumped must not expire
/// what others still rely on.
pub const CLOCK_STEP_MAX: Duration = Duration::from_secs(60);
