//! The library's public paths. Each item is listed, so that an item that a crate makes public for
//! another crate does not become part of the released API.

pub use crate::released::{config, ctl, server};

/// The admin API: REST and JSON, built on axum.
pub mod admin {
    pub use raftgate_admin::{
        BLOCKING_THREADS_MAX, Callers, Cluster, Listener, OidcError, Phase, Secured,
        check_resources, serve,
    };

    pub use crate::released::parts::{AdminState, RouterOptions, router, router_with};
}

/// The process's limit on open file descriptors.
pub mod descriptors {
    pub use raftgate_base::descriptors::{is_kept, is_kept_from_clients, kept, raise_limit};
}

/// Turns the instances listed in service registries into service endpoints.
pub mod discovery {
    pub use crate::released::parts::{Discovery, Options};
}

/// Runs a background task that fetches the keys used to verify callers' tokens.
pub mod jwks {
    pub use raftgate_controllers::jwks::Issuers;
}

/// Cluster-wide rate limits.
pub mod limits {
    pub use raftgate_base::limits::{FILLS_WITHIN_MAX, KeyHasher, Limits, Rate, Taken, Verdict};
}

/// Pure data: resources, commands, and the replicated `State`.
pub mod model {
    pub use raftgate_model::{
        Activation, Attributed, Change, ChangeCounts, Chunk, Command, CommandBody, Digest,
        DigestedRecord, ENDPOINT_ID_BYTES_MAX, ENDPOINTS_MAX, ENDPOINTS_PER_SOURCE_MAX,
        EPHEMERAL_IDS, EndpointChange, EndpointChanges, EndpointKey, EndpointSource, Endpoints,
        HistoryEntry, IdempotencyKey, Kind, KindInfo, MethodRefusal, Name, NameError, NodeId,
        Operation, Outcome, Precondition, Published, RecordError, Refusal, Resource, ResourceKey,
        ResultItem, Revision, Selection, SetHash, StagedChunk, State, StateBuilder, StateRecord,
        Status, StatusChanges, TRANSIENT, Timestamp, Transaction, UploadId, Version, check_prefix,
        known_method,
    };

    /// The accounts that may use the admin API, and their tokens.
    pub mod access {
        pub use raftgate_model::access::{
            ANONYMOUS, Access, AccessChange, AccessEvent, AccessEventKind, AccessRefusal, Account,
            AccountSpec, Credential, LIFETIME_DEFAULT, NewToken, Role, Scope, ScopeError, Token,
            account_name, is_token_id, parse_lifetime, parse_sha256, sha256, token_id,
        };
    }

    /// Headers that describe the client of a request (`X-Forwarded-*`, `Forwarded`), in the
    /// form that rules match against and backends receive.
    pub mod client_info {
        pub use raftgate_model::client_info::{
            ClientInfo, X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PORT, X_FORWARDED_PROTO,
            belongs_to, extend_via, is_claim, is_consumer_claim, is_spelled_like,
            is_told_of_senders, scheme, set_client_certificate, set_forwarded,
        };
    }

    /// The ways in which common backends interpret a path that the gateway has already
    /// normalised.
    pub mod folding {
        pub use raftgate_model::folding::{
            Folding, READINGS_MAX, Reading, lower_case, readings, toggle_last_slash,
        };
    }

    /// Parses request hosts and matches them against listener hostnames, following Gateway
    /// API's listener isolation.
    pub mod hostname {
        pub use raftgate_model::hostname::{host_of, intersect, taking, to_ascii, without_dot};
    }

    /// The kinds of resources.
    pub mod kinds {
        pub use raftgate_model::kinds::{Kind, KindInfo};

        /// The columns that summarise a spec in the tables of `raftgate get`.
        pub mod columns {
            pub use raftgate_model::kinds::columns::{Column, joined};
        }
    }

    /// Protocol limits and feature levels.
    pub mod limits {
        pub use raftgate_model::limits::{
            ACCESS_EVENTS_MAX, ACCESS_LEVEL, ACCOUNTS_MAX, ACME_LEVEL, BACKEND_REDIRECT_LEVEL,
            CLOCK_STEP_MAX, DEPLOY_OPTIONS_LEVEL, DISCOVERY_LEVEL, DOCUMENT_BYTES_MAX, EDGE_LEVEL,
            ENDPOINTS_LEVEL, EPHEMERAL_NODES_MAX, EPHEMERAL_TIMEOUT, FEATURE_LEVEL_MAX, GRPC_LEVEL,
            HEALTH_CHECK_LEVEL, HISTORY_BYTES_MAX, HISTORY_REVISIONS_MAX, IDEMPOTENCY_BYTES_MAX,
            IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_KEYS_MAX, IDEMPOTENCY_RETENTION,
            LOGIN_OPTIONS_LEVEL, MESSAGE_BYTES_MAX, NAME_CHARS_MAX, OVERLOAD_LEVEL, POLICY_LEVEL,
            RATE_LIMIT_LEVEL, RESTORE_LEVEL, SCALE_LEVEL, SECURED_DNS_LEVEL, SHARED_SECRET_LEVEL,
            STAGED_BYTES_MAX, STAGED_OPERATIONS_MAX, TLS_LEVEL, TOKENS_PER_ACCOUNT_MAX,
            TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, UNDERSCORE_LEVEL, UPLOAD_RETENTION,
            UPLOADS_MAX,
        };
    }

    /// Path normalisation.
    pub mod path {
        pub use raftgate_model::path::{
            EscapedSlashes, PathError, escape, escaped_for_clients, is_escaped_for_clients,
            is_whole_server, normalize,
        };
    }

    /// A tolerant reader for certificates and keys in PEM (RFC 7468).
    pub mod pem {
        pub use raftgate_model::pem::{PemError, certificates, private_key};
    }

    /// Builds the `Location` of a redirect (Gateway API `HTTPRequestRedirectFilter`), and of a
    /// listener's redirect to HTTPS.
    pub mod redirect {
        pub use raftgate_model::redirect::HttpsRedirect;
    }

    /// The declarations of documents, and the generic code that works on them.
    pub mod schema {
        pub use raftgate_model::schema::{
            Choices, Field, Protection, Reach, Reference, Shape, Type, escaped,
        };

        /// Generates JSON Schemas (draft 2020-12) from the declarations.
        pub mod json {
            pub use raftgate_model::schema::json::{file_schema, spec_schema};
        }

        /// Converts other spellings of a value to one that is stored.
        pub mod respell {
            pub use raftgate_model::schema::respell::respelled;
        }

        /// Walks that follow a document and its declaration together, for all kinds alike.
        pub mod walk {
            pub use raftgate_model::schema::walk::{
                FoundReference, FoundSecret, confidential, feature_level, mask, redact, references,
                references_in, sealed_secrets, secrets,
            };
        }
    }

    /// Detects unexpanded placeholders in secret values, and masks secrets in messages.
    pub mod secret_text {
        pub use raftgate_model::secret_text::{HIDDEN, PLACEHOLDER_ERROR, is_placeholder, masked};
    }

    /// Specs: the typed content of documents, validated before they are proposed.
    pub mod spec {
        pub use raftgate_model::spec::{
            ALL_LISTENERS, AccessRule, AccountBinding, AcmeIssuerSpec, AcmeRequest, ActiveCheck,
            AddressRules, ApiKey, ApiKeyMethod, Authentication, Authorities, BackendRef,
            BalancingPolicy, BasicMethod, BreakerPolicy, CertificateError, CertificateName,
            CertificateResource, CertificateSpec, Chain, ChallengeKind, CheckRequest, ClaimPath,
            ClaimRule, Compression, Consul, ConsumerSpec, ContentCoding, Cors, DiscoverySpec, Dns,
            DnsKey, DnsProvider, DnsSolver, Document, DropGuard, Endpoint, ErrorPage, Etcd,
            EtcdFormat, ExternalAuth, FieldError, Fields, Filter, FixedResponse, HashedSecret,
            HeaderMatch, HeaderModifier, HeaderTemplate, HeaderValue, HealthCheck, Instance,
            InstanceStatus, IssuerTls, JwtMethod, KeySource, LimitKey, Limits, Listed,
            LoadBalancing, MostlyOne, Nacos, Networks, Origin, OriginHost, OriginPattern, Origins,
            OverloadPolicy, PATTERN_BYTES_MAX, Parsed, PassiveCheck, Password, PathMatch,
            PathMatchType, PathModifier, Pattern, PolicyRef, PolicySpec, Protocol, QueryMatch,
            Quota, REGISTRATION, RateLimit, RedirectScheme, Reference, Registration, Registry,
            RegistryServers, RequestMirror, RequestRedirect, Retry, RouteCertificates, RouteMatch,
            RouteSpec, RouteTemplate, Rule, RuleLimits, SealedSecret, Secret, SecurityHeaders,
            ServerAddress, ServiceDiscovery, ServiceSpec, ServiceTls, SessionCarrier,
            SessionPersistence, Share, SharedSecret, SignatureAlgorithm, TemplatePart, Timeouts,
            TlsVersion, TokenSubject, UrlRewrite, ValueMatch, Variable, Webhook, canonical,
            canonical_network, check_bundle, client_network, feature_level, format_duration,
            hostname_or_wildcard, is_group, other_section, parse_acme_issuer, parse_certificate,
            parse_certificate_resource, parse_consumer, parse_discovery, parse_duration,
            parse_grpc_route, parse_policy, parse_registration, parse_route, parse_service,
            parse_size, read_grpc_route, read_route, redact,
        };
    }

    /// "Did you mean" suggestions for mistyped names.
    pub mod spelling {
        pub use raftgate_model::spelling::{suggested_resource, suggestion};
    }

    /// Path templates: `/users/{id}/orders/{*rest}`.
    pub mod template {
        pub use raftgate_model::template::{Segment, TEMPLATE_ELEMENTS_MAX, Template};
    }

    /// Durations and sizes as people type them: `1.5s`, `1h 30m`, `10MB`, `512k`.
    pub mod units {
        pub use raftgate_model::units::{duration, size};
    }
}

/// Observability: metrics, structured logs, the access and audit logs, traces, recent
/// traffic, live requests and scheduling delays.
pub mod observe {
    pub use raftgate_observe::{
        AccessEntry, AccessLog, AuditEntry, AuditLog, Background, COUNTED_ROUTES_MAX, CRASH_POINTS,
        CountedRoutes, Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramVec, KnownBug,
        LineLog, LogEntry, LogThrottle, Metrics, OTHER_ROUTES, RequestMetrics, RequestSinks,
        SchedulingGap, SchedulingMonitor, Span, Trace, TraceOptions, Traces, TracesError,
        arm_crash_points, crash_point, delay_sync, within_patience,
    };

    /// The program's own log, written as structured events to stderr.
    pub mod logging {
        pub use raftgate_observe::logging::{LoggingError, check, flush, init, init_in_background};
    }
}

/// gRPC messages: those generated from `proto/`, and the parts of third-party protocols
/// that raftgate uses.
pub mod pb {
    pub use raftgate_base::pb::released_peer as peer;

    /// The subset of the etcd v3 API that reads and watches keys (`rpc.proto`, `kv.proto`).
    pub mod etcd {
        pub use raftgate_base::pb::etcd::{
            AuthenticateRequest, AuthenticateResponse, Event, KeyValue, RangeRequest,
            RangeResponse, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
        };
    }

    /// The gRPC envelope that Nacos and its clients exchange (`nacos_grpc_service.proto`).
    pub mod nacos {
        pub use raftgate_base::pb::nacos::Payload;
    }

    /// The standard gRPC health service (`grpc.health.v1`, "GRPC Health Checking
    /// Protocol").
    pub mod health {
        pub use raftgate_base::pb::health::{ServingStatus, request, response};
    }
}

/// Decides whether a request passes the policies that apply to it, and explains why.
pub mod policy {
    pub use raftgate_table::policy::{
        AuthAnswer, AuthService, Caller, Checks, Claims, ClientCertificate, Hidden, IssuerKeys,
        KEPT, KeySet, LimitState, LimitUsage, Passed, Question, Reason, Refusal, Section, Step,
        client_address, decide, explain, limit_usage,
    };
}

/// The data plane, which serves client requests using only the live routing table.
pub mod proxy {
    pub use raftgate_proxy::{
        BindError, BoundListener, Flaw, Follower, ListenerOptions, ProxyHandle, Publisher, Refusal,
        StartError, Tls, TlsError, bind, bind_ipv6_only,
    };

    pub use crate::released::parts::{Proxy, ProxyOptions};
}

/// The Raft node: proposals, linearizable reads, membership, and the protocol between
/// nodes.
pub mod raft {
    pub use raftgate_raft::{
        ClusterStatus, Connection, Dialer, Inspector, MemberChange, MemberError, MemberLive,
        MemberStatus, NOT_A_PEER_ADDRESS, Node, NodeOptions, NotAppliedKind, ProposeError, Proved,
        RaftSettings, ReadError, RegistryStatus, Role, StartError, Transport,
    };
}

/// Encrypts ("seals") the secrets in resources, so that they are never replicated or stored
/// in plaintext.
pub mod secrets {
    pub use raftgate_identity::secrets::{
        ClusterKey, ClusterKeys, ImportedKey, KeyFileError, Keyring, OpenError, SealError,
        SecretLocation, create_key_file, new_token,
    };
}

/// The data directory of one node, with everything that must survive a crash: log, vote,
/// identity and snapshots.
pub mod store {
    pub use raftgate_raft::store::{
        Advice, Answer, AppliedState, Backup, BackupError, Batch, Blocking, ClusterId, CodecError,
        Entry, Failure, Identity, IdentityFile, Incarnation, IncomingSnapshot, Key, LeaderId,
        LogCloser, LogFile, LogId, LogReader, LogStore, Member, Membership, OpenError, Opened,
        Pairs, PathError, Payload, Proposal, ReceiveError, Recovered, RecoveryError, Runtime,
        Sample, Samples, Simulated, Snapshot, SnapshotBuilder, SnapshotDirectory, SnapshotFile,
        SnapshotMeta, SnapshotTrigger, StateMachine, StoreOptions, StoredMembership, Survivor,
        SurvivorReport, TypeConfig, Vote, decode_command, encode_command, finish_interrupted, open,
        open_simulated, write_backup,
    };
}

/// The replicated state compiled for matching, and the handle through which requests read
/// it.
pub mod table {
    pub use raftgate_table::{
        AttachedPolicy, Attachment, Bypass, CANDIDATES_MAX, CLOSEST_MAX, CandidateReport, Captures,
        Certificate, CertificateError, Chain, CompiledRule, Condition, Consumer, Consumers, Counts,
        Credential, Explanation, Live, Matched, MonitoredServices, Others, PUBLICATIONS_MAX,
        PassedOver, Policy, Publication, References, RequestView, RouteOutline, Service, ServiceId,
        Snapshot, UsualCounter, credentials, has_instances, instances_of, is_grpc,
        missing_instances, registrations_of,
    };
}

/// TLS for connections between nodes, for the admin API, and for the CLI that calls it.
pub mod tls {
    pub use raftgate_identity::tls::{
        AdminFiles, AdminTls, Authority, AuthorityError, CallerName, ClientFiles, FileError,
        HandshakeError, HandshakeLimit, HandshakePermit, Issued, PeerFiles, PeerTls, Subject,
        Validity, advice, client_config,
    };
}

/// Services at run time: their endpoints, load balancing and connections.
pub mod upstream {
    pub use raftgate_upstream::{
        Admission, BodyCopy, BodyError, BodyProgress, BodyState, ClientBody, ClientBodyError,
        Connection, Connector, CopyWatch, Delivery, Endpoint, EndpointId, EndpointMonitor,
        EndpointRegistry, EndpointStatus, ExchangeError, Exclusion, ExclusionReport, GoAhead,
        Http1Error, HttpClient, HttpError, Keep, NoEndpoint, Refused, Remainder, Replay,
        RequestBody, Reuse, SendError, SendFailure, ServerConnection, ServerProtocol, ServiceLoad,
        Stream, StreamBody, Switched, TlsClients, TlsProblem, UpstreamBody, Upstreams, write_field,
    };

    /// Weighted load balancing.
    pub mod balance {
        pub use raftgate_upstream::balance::{Points, RoundRobin, choose};
    }
}

/// HTTP framing that is used on both sides of the gateway: on connections from clients
/// (`proxy`) and on connections to endpoints (`upstream`).
pub mod wire {
    pub use raftgate_upstream::wire::{
        ChunkFlaw, ChunkFrame, Http2Io, RateThreshold, Sending, Sizes, Trailers, is_malformed,
        keep_out_of_tables, poll_room, poll_write_gathered, remove_of_connections,
    };

    /// An incremental parser for HTTP/2 frames (RFC 9113 §4.1).
    pub mod frames {
        pub use raftgate_upstream::wire::frames::{FrameHead, Frames, Part, stream_of};

        /// Frame types.
        pub mod kind {
            pub use raftgate_upstream::wire::frames::kind::{
                CONTINUATION, DATA, HEADERS, RST_STREAM,
            };
        }

        /// Flags of DATA and HEADERS (RFC 9113 §6.1, 6.2).
        pub mod flag {
            pub use raftgate_upstream::wire::frames::flag::{
                END_HEADERS, END_STREAM, PADDED, PRIORITY,
            };
        }
    }
}
