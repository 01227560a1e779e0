//! Protocol limits and feature levels. All nodes of a cluster must use the same values, because
//! `apply` refuses commands based on them.

use std::time::Duration;

/// The highest feature level that this version supports. The level determines the allowed content
/// of commands, state and snapshots. A cluster can be raised to a level once every member supports
/// it; after that, older versions cannot join.
///
/// | level | new features |
/// |---|---|
/// | 1 | `GRPCRoute`, and staged uploads |
/// | 2 | `Certificate`, and services over TLS |
/// | 3 | a rollback that restores `createdRevision` |
/// | 4 | `RequestRedirect` as a `backendRef` filter |
/// | 5 | a service's `healthCheck` |
/// | 6 | a service's `limits` and `breaker` |
/// | 7 | endpoints that register themselves |
/// | 8 | `Discovery`, and a service's `discovery` |
/// | 9 | `Policy` and `Consumer`, and references to them |
/// | 10 | a policy's `rateLimit` |
/// | 11 | `tls` and a key for a `Discovery` of type DNS |
/// | 12 | a token issuer's `tls` and `queryParam`; `authentication.exemptPreflights` |
/// | 13 | endpoint `priority`; health-check `headers` and `statuses`; a `Discovery`'s `records`, `routes.tags` and `routes.metadata` |
/// | 14 | `_` in hostnames; a token issuer's `secret` |
/// | 15 | accounts, and the message of a revision |
/// | 16 | `ACMEIssuer`, a certificate's `acme`, and status documents |
/// | 17 | balancing policies and `slowStart`; `sessionPersistence`; `errorPages`; header templates; `sendPrefix` and `restorePrefix`; groups of expressions in paths |
/// | 18 | ephemeral nodes; learners exchange status and counts with one voter |
/// | 19 | a scope's `limits`; an account's `subjectPatterns` and `selectable`; a share of the history for each team; session cookies that are named after their match; replicated slow starts |
/// | 20 | an issuer's `keyType`, `fallback`, `dns.cloudflare`, `dns.route53` and `dns.followAliases` |
/// | 21 | a service's `files`, `hostHeader` and Unix sockets; a rule's `timeouts.idle` and `preservePath`; `QueryModifier`; `cookies` and `location` in a response modifier; header modifiers in a policy |
/// | 22 | `Listener`, `TCPRoute` and `TLSRoute`; a service's `protocol: tcp` and `proxyProtocol`; more than 32 `listeners` in a route |
/// | 23 | a `Discovery` of type Kubernetes; `managedBy`; `offeredTo`; a service's `tls.subjectAltNames` |
/// | 24 | a `Discovery` with `ingress`; `managedBy` in policies and consumers; `style` and `signInUrl` in `externalAuth` |
/// | 25 | `authentication.oidc` |
/// | 26 | a policy's `script` |
/// | 27 | a policy's `cache`, and purges |
/// | 28 | a `Discovery`'s `ignoreFields`; logouts by username or unverified address |
/// | 29 | a redirect's `url`; a rule's `notFound`; `setHeaders` and more placeholders in `externalAuth`; origins of applications; the `ingress` settings `sslPassthrough` and `keepGuardedPrefixes`; hashes other than bcrypt in Secrets |
/// | 30 | only the leader's ticks advance the state's clock |
/// | 31 | `retry.attempts: 0`; a `Discovery`'s `gateway.loadBalancerClass` |
/// | 32 | a login's `renewal`, `forwardAccessToken`, `providerLogout`, `backChannelLogout`, `emailDomains`, `tenants`, `parameters` and `clientAuthentication`; groups with spaces; a script's `cpuLimit`, and `certificate` in its examples |
/// | 33 | a cache's `cookies`, `query`, `ignoreHeaders`, `key`, `ttlByStatus`, `forceTtl` and `useCdnCacheControl`; purges by `Surrogate-Key`; `extensions` and a fallback's `status` and `skipAssets` in `files`; a service's `closeWhenDown` |
/// | 34 | the uploads of trials, which have their own slots and never expire |
/// | 35 | a `Discovery`'s `policies`, and identities that are confined to a namespace; a policy's `limits`, `authentication.allowedHosts`, `script.serviceNames` and the `externalAuth` style `GatewayAPI` |
/// | 36 | `http3` in a `Listener`, and in a `Discovery`'s `gateway` and `ingress` |
/// | 37 | a policy's `appliesTo`; the guards of detached Kubernetes routes |
/// | 38 | a credential's `expiresAt`; `oidc.revokeRefreshToken`; compressed tokens in cookies |
/// | 39 | `literalPath`; any method in `access` and `cors` |
/// | 40 | a service's `fallback`, `retryBuffer`, `credentials`, `grpcWeb` and zones; `apiKey.headers` and `resourceMetadata`; sessions that wrap a backend's own |
/// | 41 | a policy's `quota` |
/// | 42 | Eureka; `mergeSlashes`, `respond.hidesNothing` and `jwt.withoutIssuer` |
/// | 43 | a goal for the number of voters; invitations; the rotation of the CA |
/// | 44 | units of usage; `includeUsage`, `fallback.replacePrefix`, `credentials.forHealthCheck` and `useVipAddress` |
/// | 45 | a `Discovery` of type Docker |
/// | 46 | an active check's `expectedBody` |
/// | 47 | marks on endpoints; a service's `waitForEndpoint` |
/// | 48 | a policy's `telemetry`; a listener's `ignoreClientSampling` |
/// | 49 | a service's `buffering` |
/// | 50 | a match's `methods`, `addresses` and `body`; `signingKeys`, `consumerJwt` and `introspection`; `clientCRL`; `setIfAbsent`; a cache's `unkeyedHeaders` |
/// | 51 | an issuer's `routes.pointsTo`, and over 10,000 `routes.maxCertificates`; the hostname `*` in a scope |
/// | 52 | `UDPRoute`, and the protocol UDP of listeners and services |
/// | 53 | the fields that declare [`LEVEL_OF_0_8`]; a rotation that rewrites the history |
pub const FEATURE_LEVEL_MAX: u32 = if cfg!(feature = "next-format") {
    LEVEL_OF_0_8 + 1
} else {
    LEVEL_OF_0_8
};

/// The feature level required for everything that a member of version 0.7.0 cannot read.
pub const LEVEL_OF_0_8: u32 = 53;

/// The feature level required for `UDPRoute`, and for the protocol UDP.
pub const UDP_LEVEL: u32 = 52;

/// The feature level required for the domains of customers: `pointsTo`, and the hostname `*` in a scope.
pub const DOMAINS_LEVEL: u32 = 51;

/// The feature level required for matches by address and by body, for consumers' and opaque tokens, and for
/// revocation lists.
pub(crate) const CALLERS_LEVEL: u32 = 50;

/// The feature level required for a service's `buffering`.
pub(crate) const BUFFERING_LEVEL: u32 = 49;

/// The feature level required for a policy's `telemetry`, and for a listener's `ignoreClientSampling`.
pub(crate) const TELEMETRY_LEVEL: u32 = 48;

/// The feature level required for [marks](crate::drain), and for a service's `waitForEndpoint`.
pub const DRAIN_LEVEL: u32 = 47;

/// The feature level required for an active check's `expectedBody`.
pub(crate) const EXPECTED_BODY_LEVEL: u32 = 46;

/// The feature level required for a `Discovery` of type Docker.
pub(crate) const DOCKER_LEVEL: u32 = 45;

/// The feature level required for the units of usage, and for the settings that models' providers need.
pub const MODELS_LEVEL: u32 = 44;

/// The feature level required for the documents of [`crate::upkeep`].
pub const UPKEEP_LEVEL: u32 = 43;

/// The feature level required for quotas, and for the entries that change their totals.
pub(crate) const QUOTA_LEVEL: u32 = 41;

/// The feature level required for Eureka, and for the options that ports from other gateways need.
pub(crate) const MIGRATION_LEVEL: u32 = 42;

/// The feature level required for fallbacks of endpoints, credentials, zones, gRPC-Web and resource metadata.
pub const FAILOVER_LEVEL: u32 = 40;

/// The feature level required for `literalPath`, and for any method in `access` and `cors`.
pub(crate) const LITERAL_LEVEL: u32 = 39;

/// The feature level required for `expiresAt`, `revokeRefreshToken` and compressed tokens in cookies.
pub const EXPIRY_LEVEL: u32 = 38;

/// The feature level required for `appliesTo`, and for the guards of detached routes.
pub const PLACE_LEVEL: u32 = 37;

/// The feature level required for `http3` in resources.
pub(crate) const HTTP3_LEVEL: u32 = 36;

/// The feature level required for the policies of Kubernetes namespaces.
pub const NAMESPACE_LEVEL: u32 = 35;

/// The feature level required for trials.
pub const TRIAL_LEVEL: u32 = 34;

/// The feature level required for a cache's key and lifetimes, and the later settings of files and TCP services.
pub const SITES_LEVEL: u32 = 33;

/// The feature level required for logins that keep tokens, and for a script's own CPU limit.
pub(crate) const RENEWAL_LEVEL: u32 = 32;

/// The feature level required for the settings that Gateway API 1.7 and cloud load balancers need.
pub const CLOUD_LEVEL: u32 = 31;

/// The feature level from which the state's clock ignores the times of commands.
pub const CLOCK_LEVEL: u32 = 30;

/// The feature level required for the fields with which Ingresses follow ingress-nginx in detail.
pub const NGINX_LEVEL: u32 = 29;

/// The feature level required for a `Discovery`'s `ignoreFields`.
pub(crate) const IGNORED_FIELDS_LEVEL: u32 = 28;

/// The feature level at which all members end sessions by a username or an unverified address.
pub const SUBJECTS_LEVEL: u32 = 28;

/// The feature level required for a policy's `cache`, and for purges.
pub const CACHE_LEVEL: u32 = 27;

/// The feature level required for a policy's `script`.
pub(crate) const SCRIPT_LEVEL: u32 = 26;

/// The feature level required for logins with OpenID Connect.
pub(crate) const LOGIN_LEVEL: u32 = 25;

/// The feature level required for Ingresses, and for the resources that they become.
pub(crate) const INGRESS_LEVEL: u32 = 24;

/// The feature level required for Kubernetes, and for the resources that its objects become.
pub(crate) const KUBERNETES_LEVEL: u32 = 23;

/// The feature level required for listeners as resources, and for TCP and TLS routes.
pub(crate) const LISTENERS_LEVEL: u32 = 22;

/// The feature level required for files, Unix sockets, and the other settings that replace nginx.
pub(crate) const APPLICATIONS_LEVEL: u32 = 21;

/// The feature level required for an issuer's key type and fallback, and for DNS providers.
pub(crate) const PROVIDERS_LEVEL: u32 = 20;

/// The feature level required for a scope's limits, subject patterns, the teams' shares of the
/// history, session cookies that are named after their match, and replicated slow starts.
pub const SHARES_LEVEL: u32 = 19;

/// The feature level required for ephemeral nodes, and for learners that talk to only one voter.
pub const SCALE_LEVEL: u32 = 18;

/// The default silence after which the leader removes an ephemeral node.
pub const EPHEMERAL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The maximum number of ephemeral members. Every change of members stores the whole list.
pub const EPHEMERAL_NODES_MAX: usize = 500;

/// The feature level required for balancing policies, sessions, error pages, header templates and
/// applications under a sub-path.
pub const EDGE_LEVEL: u32 = 17;

/// The feature level required for ACME, and for [`super::CommandBody::ChangeStatus`].
pub const ACME_LEVEL: u32 = 16;

/// The feature level required for accounts, and for the message of a revision.
pub const ACCESS_LEVEL: u32 = 15;

/// The feature level required for hostnames that contain `_`.
pub(crate) const UNDERSCORE_LEVEL: u32 = 14;

/// The feature level required for a token issuer's `secret`.
pub(crate) const SHARED_SECRET_LEVEL: u32 = 14;

/// The feature level required for endpoint priorities, health-check `headers` and `statuses`, and a
/// `Discovery`'s `records`, `routes.tags` and `routes.metadata`.
pub const DEPLOY_OPTIONS_LEVEL: u32 = 13;

/// The feature level required for a token issuer's `tls` and `queryParam`, and for
/// `exemptPreflights`.
pub(crate) const LOGIN_OPTIONS_LEVEL: u32 = 12;

/// The feature level required for DNS registries that are queried over TLS or with a key.
pub(crate) const SECURED_DNS_LEVEL: u32 = 11;

/// The feature level required for a policy's `rateLimit`, and for rate-limit messages between
/// members.
pub const RATE_LIMIT_LEVEL: u32 = 10;

/// The feature level required for [`super::Kind::Policy`] and [`super::Kind::Consumer`], and for
/// routes and services that refer to policies.
pub(crate) const POLICY_LEVEL: u32 = 9;

/// The feature level required for [`super::Kind::Discovery`] and for endpoints that come from
/// registries.
pub(crate) const DISCOVERY_LEVEL: u32 = 8;

/// The feature level required for [`super::CommandBody::ChangeEndpoints`].
pub(crate) const ENDPOINTS_LEVEL: u32 = 7;

/// The feature level required for a service's `limits` and `breaker`.
pub(crate) const OVERLOAD_LEVEL: u32 = 6;

/// The feature level required for a service's `healthCheck`.
pub(crate) const HEALTH_CHECK_LEVEL: u32 = 5;

/// The feature level required for `RequestRedirect` as a backend filter.
pub(crate) const BACKEND_REDIRECT_LEVEL: u32 = 4;

/// The feature level required for [`super::Operation::Restore`].
pub const RESTORE_LEVEL: u32 = 3;

/// The feature level required for [`super::Kind::Certificate`], and for services that use TLS.
pub(crate) const TLS_LEVEL: u32 = 2;

/// The feature level required for [`super::Kind::GrpcRoute`].
pub(crate) const GRPC_LEVEL: u32 = 1;

/// The maximum number of operations in one transaction.
pub const TRANSACTION_OPERATIONS_MAX: usize = 10_000;

/// The maximum size of one transaction, counting the names and documents of its operations.
pub const TRANSACTION_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of uploads that can be staged at the same time.
pub(crate) const UPLOADS_MAX: usize = 8;

/// The maximum number of operations across all staged uploads.
pub(crate) const STAGED_OPERATIONS_MAX: usize = 2_000_000;

/// The maximum total size of all staged uploads, counting names and documents.
pub(crate) const STAGED_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The minimum time that a staged upload is kept after its last chunk, measured by the state's
/// clock.
pub(crate) const UPLOAD_RETENTION: Duration = Duration::from_secs(600);

/// The maximum size of one document (a resource's canonical spec).
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// The maximum length of a resource's name.
pub(crate) const NAME_CHARS_MAX: usize = 253;

/// The maximum length of an idempotency key, including the caller's scope.
pub(crate) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 512;

/// The minimum time that an idempotency key is remembered, measured by the state's clock.
pub(crate) const IDEMPOTENCY_RETENTION: Duration = Duration::from_secs(600);

/// The maximum number of remembered idempotency keys.
pub(crate) const IDEMPOTENCY_KEYS_MAX: usize = 100_000;

/// The maximum size of the idempotency memory.
pub(crate) const IDEMPOTENCY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of revisions in the history.
pub const HISTORY_REVISIONS_MAX: usize = 10_000;

/// The maximum size of the history. The newest revision is always kept.
pub(crate) const HISTORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum amount by which one command can advance the state's clock below feature level 30.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(60);

/// The maximum number of accounts.
pub(crate) const ACCOUNTS_MAX: usize = 10_000;

/// The maximum number of tokens of one account.
pub(crate) const TOKENS_PER_ACCOUNT_MAX: usize = 16;

/// The number of changes of accounts that are retained.
pub(crate) const ACCESS_EVENTS_MAX: usize = 1_000;

/// The maximum length of the reason for a change.
pub const MESSAGE_BYTES_MAX: usize = 256;
