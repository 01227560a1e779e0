//! The parameters and headers of the calls.

use raftgate_api::openapi::{Location, Parameter, Values};
use raftgate_table::PUBLICATIONS_MAX;

use crate::protocol::query::PAGE_ITEMS_MAX;

pub(super) const fn path(
    name: &'static str,
    values: Values,
    description: &'static str,
) -> Parameter {
    Parameter {
        location: Location::Path,
        name,
        values,
        description,
    }
}

pub(super) const fn query(
    name: &'static str,
    values: Values,
    description: &'static str,
) -> Parameter {
    Parameter {
        location: Location::Query,
        ..path(name, values, description)
    }
}

pub(super) const fn header(
    name: &'static str,
    values: Values,
    description: &'static str,
) -> Parameter {
    Parameter {
        location: Location::Header,
        ..path(name, values, description)
    }
}

pub(super) const NAME: Parameter = path("name", Values::Name, "The resource's name.");
pub(super) const SERVICE: Parameter = path("service", Values::Text, "The service's name.");
pub(super) const ENDPOINT_ID: Parameter = path(
    "id",
    Values::Pattern("^[!-~]{1,255}$"),
    "The ID that the endpoint chooses for its registration.",
);
pub(super) const ACCOUNT: Parameter = path("name", Values::Name, "The account's name.");
pub(super) const TOKEN_ID: Parameter = path(
    "id",
    Values::Pattern("^[0-9a-f]{16}$"),
    "The 16 digits after `rgt_` in the token.",
);
pub(super) const TRIAL_ID: Parameter =
    path("id", Values::Pattern("^[0-9a-f]{8}$"), "The trial's ID.");
pub(super) const MEMBER_ID: Parameter = path("id", Values::AtLeast(1), "The member's ID.");
pub(super) const JUDGED_REVISION: Parameter = path(
    "revision",
    Values::Pattern("^[0-9]+$"),
    "A revision such as `7`.",
);
pub(super) const REVISIONS: Parameter = path(
    "revision",
    Values::Pattern(r"^[0-9]+(\.\.[0-9]+)?$"),
    "A revision such as `7`, or two revisions such as `3..7`.",
);

pub(super) const CONSISTENCY: Parameter = query(
    "consistency",
    Values::Choice(&["linearizable", "local"]),
    "With `local`, the node returns its own data, which needs no quorum but may be stale.",
);
pub(super) const ONLY_LOCAL: Parameter = query(
    "consistency",
    Values::Choice(&["local"]),
    "This call always returns the node's own view.",
);
pub(super) const NODES: Parameter = query(
    "nodes",
    Values::Choice(&["this", "all"]),
    "With `all`, adds the view of each member.",
);
pub(super) const LIMIT: Parameter = query(
    "limit",
    Values::UpTo(PAGE_ITEMS_MAX),
    "The maximum number of items. The default is 100.",
);
pub(super) const PUBLICATIONS_LIMIT: Parameter = Parameter {
    values: Values::UpTo(PUBLICATIONS_MAX),
    ..LIMIT
};
pub(super) const CONTINUE: Parameter = query(
    "continue",
    Values::Text,
    "The `continue` field of the previous page.",
);
pub(super) const PREFIX: Parameter = query(
    "prefix",
    Values::Text,
    "Lists only the resources whose name starts with this text.",
);
pub(super) const HOSTNAME: Parameter = query(
    "hostname",
    Values::Text,
    "Lists only the routes that have this entry in `hostnames`.",
);
pub(super) const FIRST_REVISION: Parameter = query(
    "fromRevision",
    Values::AtLeast(1),
    "The first revision to list.",
);
pub(super) const SEEN_REVISION: Parameter = query(
    "fromRevision",
    Values::AtLeast(0),
    "The revision after which the stream starts. The default is the one that the node serves.",
);
pub(super) const KIND: Parameter = query(
    "kind",
    Values::Kind,
    "Reports only the changes of this kind.",
);
pub(super) const DRY_RUN: Parameter = query(
    "dryRun",
    Values::Flag,
    "Reports the changes without applying them. Cannot be combined with `wait=live`.",
);
pub(super) const IMPACT: Parameter = query(
    "impact",
    Values::Choice(&["5m", "1h", "24h"]),
    "Adds the effect on the requests of this recent period to a dry run.",
);
pub(super) const WAIT: Parameter = query(
    "wait",
    Values::Choice(&["commit", "live"]),
    "With `live`, waits until every member serves the change.",
);
pub(super) const WAIT_OR_DRAIN: Parameter = query(
    "wait",
    Values::Choice(&["commit", "live", "drained"]),
    "With `live`, waits until every member serves the change. `drained` also waits, within the call's time, for the \
     endpoints that the change has taken out of use; check `drain.state`.",
);
pub(super) const GRACE: Parameter = query(
    "grace",
    Values::Text,
    "The time after which a drain ends streams and TCP connections. The default is `30s`, or `2s` while requests wait.",
);
pub(super) const FORCE: Parameter = query(
    "force",
    Values::Flag,
    "Has a drain also cut the ordinary requests that outlast `grace`.",
);
pub(super) const WITHOUT: Parameter = query(
    "without",
    Values::Text,
    "The comma-separated IDs of nodes that a probe or a drain does not wait for.",
);
pub(super) const READY: Parameter = query(
    "ready",
    Values::Flag,
    "Writes only once every node finds the new endpoints ready, and fails with 409 if that takes too long.",
);
pub(super) const CHECK: Parameter = query(
    "check",
    Values::Text,
    "A path for which a ready endpoint returns 2xx.",
);
pub(super) const STRICT: Parameter = query(
    "strict",
    Values::Flag,
    "Rejects the write with 422 if it has warnings.",
);
pub(super) const ALLOW_GUARD_LOSS: Parameter = query(
    raftgate_api::ALLOW_GUARD_LOSS,
    Values::Flag,
    "Accepts that requests lose a guard. Without it, such a write is rejected with 409.",
);
pub(super) const REVOKE: Parameter = query(
    "revoke",
    Values::Flag,
    "Revokes the API keys that the write removes, so that no later write or rollback restores them.",
);
pub(super) const PRUNE: Parameter = query(
    "prune",
    Values::Flag,
    "Deletes the selected resources that the body does not list. Without `kind`, only those of version 0.7.0's kinds.",
);
pub(super) const SELECTION: [Parameter; 2] = [
    query(
        "prefix",
        Values::Text,
        "Selects only the resources whose name starts with one of these comma-separated texts.",
    ),
    query(
        "kind",
        Values::Text,
        "Selects only the resources of these comma-separated kinds.",
    ),
];
pub(super) const HISTORY_FILTERS: [Parameter; 3] = [
    KIND,
    query(
        "name",
        Values::Name,
        "Reports only the changes of resources with this name.",
    ),
    query(
        "actor",
        Values::Text,
        "Lists only the revisions by this account, token or `ACCOUNT/SUBJECT`.",
    ),
];

/// The headers that every call under `/v1` accepts.
pub(super) const CALL_OPTIONS: [Parameter; 5] = [
    header(
        "Raftgate-Account",
        Values::Text,
        "The account to act as, if several list the client's subject, group or certificate.",
    ),
    header(
        "Raftgate-Timeout",
        Values::Text,
        "The time limit for the call, from `1ms` to `30s`. The default is `5s`, or up to `100s` \
         on slow links.",
    ),
    header(
        "Raftgate-Can-Wait",
        Values::Text,
        "With any value, requests a 503 before the call begins if slow links need more than \
         `Raftgate-Timeout`.",
    ),
    header(
        "Raftgate-Min-Revision",
        Values::AtLeast(0),
        "Waits until the node serves this revision or a later one.",
    ),
    header(
        "Raftgate-Cluster",
        Values::Text,
        "The ID of the intended cluster. Any other cluster responds with 409.",
    ),
];
pub(super) const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    Values::Pattern("^[ -~]{1,255}$"),
    "Makes the write safe to retry: a repeated write returns the original result.",
);
pub(super) const MESSAGE: Parameter = header(
    "Raftgate-Message",
    Values::Text,
    "The reason for the change, for the history and the audit log: up to 256 bytes of UTF-8.",
);
pub(super) const IF_ACCOUNT_MATCHES: Parameter = Parameter {
    description: "Writes only if the account has this `ETag`.",
    ..IF_CONFIG_MATCHES
};
pub(super) const IF_RESOURCE_MATCHES: Parameter = header(
    "If-Match",
    Values::Pattern(r#"^(\*|"[0-9]+")$"#),
    "Writes only if the resource has this `ETag`, or with `*` only if it exists.",
);
pub(super) const IF_CONFIG_MATCHES: Parameter = header(
    "If-Match",
    Values::Pattern(r#"^"[0-9]+"$"#),
    "Writes only if the cluster is at this revision, which is given in double quotes.",
);
pub(super) const IF_ABSENT: Parameter = header(
    "If-None-Match",
    Values::Choice(&["*"]),
    "Writes only if the resource does not exist.",
);
pub(super) const IF_CHANGED: Parameter = header(
    "If-None-Match",
    Values::Text,
    "The `ETag` of the client's copy. The response is 304 if that copy is current.",
);
pub(super) const LAST_EVENT_ID: Parameter = header(
    "Last-Event-ID",
    Values::AtLeast(0),
    "The last revision that the client received. It overrides `fromRevision`.",
);

pub(super) const ETAG: Parameter = header(
    "ETag",
    Values::Text,
    "The revision in double quotes, for use in `If-Match` and `If-None-Match`.",
);
pub(super) const FILE_NAME: Parameter = header(
    "Content-Disposition",
    Values::Text,
    "A file name that contains the revision.",
);

/// The parameters of a write that becomes a trial.
pub(super) const TRIAL_SETTINGS: [Parameter; 5] = [
    query(
        "trial",
        Values::Text,
        "Tries the change on a share of the requests for this long, from `10s` to `1h`.",
    ),
    query(
        "expect",
        Values::Text,
        "The comma-separated statuses that the trial is meant to cause, such as `404:20%,5xx`.",
    ),
    query(
        "tolerance",
        Values::Text,
        "The share of its requests by which the trial may be worse. The default is `0.5%`.",
    ),
    query(
        "slowAfter",
        Values::Text,
        "The time after which the trial counts a response as slow. The default is `1s`.",
    ),
    query(
        "ifQuiet",
        Values::Choice(&["abort", "promote"]),
        "The end of a trial that has too few requests. The default is `abort`.",
    ),
];
