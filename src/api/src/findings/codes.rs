//! The table of codes. Each row declares a function that builds its finding.
//!
//! | placeholder | a resource is shown as |
//! |---|---|
//! | `{route}` | `Route "shop"` |
//! | `{route:lower}` | `route "shop"` |
//! | `{route:plain}` | `Route shop` |
//! | `{route:name}` | `shop` |
//!
//! A text after `|` replaces a fact that the reader may not see. Programs rely on names and classes,
//! so a change of either needs an upgrade step in the changelog.

use super::Class::*;
use super::{Code, Fact, Finding};

macro_rules! codes {
    ($($name:ident($($fact:ident),*): $class:expr,
        $text:literal $(detail $detail:literal)? $(fix $fix:literal)?;)*) => {
        #[expect(non_camel_case_types, reason = "the variants have the names of the functions")]
        enum Row { $($name),* }

        /// All codes.
        pub static ALL: &[Code] = &[$(Code {
            function: stringify!($name),
            facts: &[$(stringify!($fact)),*],
            class: $class,
            templates: [$text, concat!($($detail)?), concat!($($fix)?)],
        }),*];

        $(
            /// Builds the finding of this name.
            pub fn $name($($fact: impl Into<Fact>),*) -> Finding {
                Finding::new(&ALL[Row::$name as usize], vec![$($fact.into()),*])
            }
        )*
    };
}

codes! {
    // Openings. Each shows a request that gets through, the fix, and the way to state an intent.
    guard_hole(policy, request, service, rule, guarded): Opening,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because \
         {rule|another team's route} takes it around the guarded rule of {guarded|another team's route}"
        fix "attach the policy to the service or the listener with `appliesTo`, or to that rule too; if this is \
            intended, add `bypasses: [{policy:name|POLICY}]` to that rule";
    guard_other_host(policy, request, service, rule): Opening,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because \
         {rule|another team's route} takes another host to a covered path"
        fix "limit that route's hosts, add them to `appliesTo`, or attach the policy to the service without \
            `hostnames`; if this is intended, add `bypasses: [{policy:name|POLICY}]` to that rule";
    guard_on_literal(route, pointer, request, policy, problem): Opening,
        "{route}: {pointer}: {request} is not guarded by {policy|a policy}, because {problem}"
        fix "if you mean exactly that path, write a RegularExpression that escapes it and ends with `$`";
    any_address(policy, request): Opening,
        "{policy}: /addresses: {request|a request} passes from every address, because no network is listed"
        fix "set `allow` or `deny`; if this is intended, add `intended: [any-address]` to the policy's spec";
    any_audience(policy, pointer, request, issuer, cause): Opening,
        "{policy}: {pointer}: {request|a request} passes with a token that {issuer} has issued for another service, \
         because {cause}"
        fix "list your service's own value in `audiences`; if this is intended, add `intended: [any-audience]` to \
            the policy's spec";
    auth_without_path(policy, request, service): Opening,
        "{policy}: /externalAuth: {request|a request for /ping} passes without a credential if {service} has a page \
         /ping, because it gets the client's path"
        fix "set `http.pathOverride`, or a prefix in `http.path`; if this is intended, add \
            `intended: [auth-without-path]` to the policy's spec";
    open_login(policy, pointer, request, issuer): Opening,
        "{policy}: {pointer}: {request|a request} passes with any account of {issuer}, where anybody can create one"
        fix "name the users in `access`, or in a login's `emailDomains`; if this is intended, add \
            `intended: [open-login]` to the policy's spec";
    undeclared_global(policy, line, request, name): Opening,
        "{policy}: /script/source: line {line}: {request|a request} can read another user's value of `{name}`, \
         because a function assigns that global, and requests share globals"
        fix "put `local` before it; if requests are meant to share it, declare `local {name}` outside the functions";
    every_service(discovery, request, registry): Opening,
        "{discovery}: /routes: {request} reaches any service in {registry}, including databases, because none is \
         selected"
        fix "set `routes.tags` or `routes.include`; if this is intended, set `routes.include: [\"*\"]`";
    shared_credential(consumer, other, credential): Opening,
        "{consumer}: {other:lower} has the same {credential}, so a request with it passes as the older of the two, \
         and still passes after one of them has lost it"
        fix "give each consumer its own; if this is intended, add `intended: [shared-credential]` to the spec of one";
    own_port(resource, request, endpoint, port, node): Opening,
        "{resource}: {request|a request} reaches the {port} port of node {node} at {endpoint}, where it would have the \
         rights of the node itself"
        fix "correct the address; if this is intended, add `intended: [own-port]` to the service's spec";
    generated_hole(policy, request, service, rule, guarded): Opening,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because \
         {rule|another team's route} takes it around the guarded rule of {guarded|another team's route}"
        fix "narrow the open rule, give it the same guard, or guard the whole service; if this is intended, give the \
            open requests a path of their own inside the guarded one";
    generated_other_host(policy, request, service, rule): Opening,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because \
         {rule|another team's route} takes another host to a covered path"
        fix "limit that route's hosts, add them to `appliesTo`, or attach the policy to the service without \
            `hostnames`; if this is intended, an administrator can write that route in raftgate, and state it there";
    generated_literal(route, request, policy, path, pattern, exact): Opening,
        "{route}: {request} is not guarded by {policy|a policy}, because the path {path} does not match like the \
         pattern that it resembles"
        fix "{pattern}; if you mean exactly that path, {exact}";
    generated_own_port(resource, request, endpoint, port, node): Opening,
        "{resource}: {request|a request} reaches the {port} port of node {node} at {endpoint}, where it would have the \
         rights of the node itself"
        fix "correct the backend's address or port; if this is intended, an administrator can write the route and \
            its service in raftgate, and state it there";
    more_openings(count): Opening, "and {count} more such findings";

    // One resource.
    field_warning(resource, message): Warning, "{resource}: {message}";
    missing_reference(resource, pointer, target, effect): Warning,
        "{resource}: {pointer}: {target:lower} does not exist; {effect}";
    service_without_grpc(route, pointer, service, effect): Warning,
        "{route}: {pointer}: {service:lower} uses HTTP/1.1, which does not support gRPC: {effect}";
    missing_port(service, pointer, host): Warning,
        "{service}: {pointer}/discovery/port: the DNS addresses of \"{host}\" have no port, so they receive no requests"
        fix "set `port`, or set `service` to an SRV name such as \"_http._tcp.{host}\"";
    missing_root(service, nodes, root): Warning, "{service}: {nodes} has `files.roots.{root}`, so its requests get 503";
    usage_left(resource, policy): Remark,
        "{resource}: the usage of this period stays with the old name, so a new name starts at zero"
        fix "keep the name, or see `raftgate usage --policy {policy:name}`";
    awaits_registry(service, registry): Remark,
        "Service/{service:name} has no endpoints yet, because its registry has not responded: see \
         `raftgate get discovery {registry:name}`";

    // Routes.
    route_inactive(route, reason): Warning, "{route}: is stored but does not serve requests: {reason}";
    grpc_behind_catch_all(route, reason): Warning, "{route}: is stored but does not serve requests: {reason}"
        fix "give the two routes different `hostnames` or `listeners`, or write this route as a \
            Route with the path prefix /PACKAGE.SERVICE";
    route_shadowed(route, winners): Warning,
        "{route}: gets no request: {winners} has the same match and is older or sorts first by name";
    host_of_containers(route, host, derived): Warning,
        "{route}: takes {host} from containers, so all paths and policies of {derived} will be removed"
        fix "give it rules for those paths";
    route_covered(route, winners): Warning,
        "{route}: gets no request: {winners} matches all its paths with a regular expression or a \
         template, which precedes every prefix";
    host_not_accepted(route): Warning,
        "{route}: gets no request on this node: none of its hostnames intersects with the \
         hostname of a listener that it is bound to";
    missing_listener(resource, pointer, listener): Warning,
        "{resource}: {pointer}/listeners: listener \"{listener}\" does not exist on this node; \
         the route is served on that listener only by nodes that have it";
    missing_backend(route, rule): Warning,
        "{route}: /rules/{rule}: the rule has no backendRefs, and none of its policies has \
         `respond`, so its requests fail";
    missing_capture(route, policy, capture, path, parameter): Warning,
        "{route}: {policy:lower} counts by capture:{capture}, but the path {path} is not a \
         PathTemplate with {parameter}, so requests for that path are counted by address";
    requests_to_tcp(route, service): Warning,
        "{route}: its requests get 500, because {service} has `protocol` tcp or udp";
    redirect_bypassed(route, listener, redirect): Warning,
        "{route}: serves plain HTTP at listener {listener}, because a route with `hostnames` wins \
         over the redirect in {redirect}"
        fix "set the listener's `redirect_to_https` instead";
    conflicts_unchecked(): Warning,
        "conflicts between Routes and GRPCRoutes cannot be checked before a write of more than \
         10,000 routes: write fewer at a time, or without strict";
    conflicts_pending(): Warning,
        "this write has too many routes to check in advance, so conflicts are reported only when the change is live";
    conflicts_unknown(): Remark,
        "this node does not serve the new revision yet; /v1/table will list routes that are \
         inactive because of a conflict";

    // Listeners, and TCP and TLS routes.
    port_taken(listener, port, older): Warning,
        "{listener}: is not served, because it cannot share port {port} with the older {older:lower}";
    listener_lost(listener, route, traffic): Warning,
        "{listener}: {route} names it, and gets no {traffic} from it any more";
    listener_not_granted(listener, route, account): Warning,
        "{listener}: serves {route}, although account {account} lacks \"Listener/{listener:name}\" in `scope.use`"
        fix "add that entry, or change the route";
    listener_not_open(listener, state, node, reason): Remark, "{listener}: {state} on node {node}: {reason}";
    wrong_protocol(route, listener, protocol): Warning,
        "{route}: gets no connection from listener \"{listener}\", which lacks `protocol: {protocol}`";
    no_tls_listener(route): Warning,
        "{route}: gets no connection on this node, because no listener has `protocol: TLS` and `routes: All`";
    wrong_transport(route, service): Warning,
        "{route}: cannot use {service}, because a UDPRoute needs `protocol: udp`, and no other route can have it";
    udp_port_shared(listener, other, port): Warning,
        "{listener} and the `http3` of {other} both need UDP port {port}, which only the older one gets";
    udp_loop(route, address, listener): Warning,
        "{route}: its datagrams to {address} cannot be forwarded, because that is the gateway's own {listener}";
    flows_covered(route, policy): Warning,
        "{route}: {policy} applies to its flows too, whose senders can be forged, because it has `listeners: [\"*\"]`"
        fix "name it in the route's `policies` if that is intended, or else list its listeners";
    stream_shadowed(route, claim, winner): Warning,
        "{route}: gets no connection for \"{claim}\", because {winner} is older";
    stream_without_hosts(route, listener): Warning,
        "{route}: gets no connection on the port of the HTTPS {listener:lower}, because it has no `hostnames`";
    stream_takes_host(route, host, listener): Warning,
        "{route}: takes the connections for \"{host}\" from the HTTP routes of {listener:lower}";
    connections_closed(route, section, policy): Warning,
        "{route}: its connections are closed, because `{section}` of {policy} needs an HTTP \
         request; only `addresses`, `respond` and a `rateLimit` by address apply to connections";

    // Certificates.
    missing_certificate(route, host, listener, remedy): Warning,
        "{route}: no certificate covers \"{host}\", so handshakes at listener {listener} fail"
        fix "{remedy}, or limit the route's `listeners`";
    no_https_listener(issuer): Warning, "{issuer}: this node has no HTTPS listener to serve its certificates"
        fix "add a [[listener]] with `tls = true`";
    wildcard_without_dns(certificate, issuer): Warning, "{certificate}: a wildcard needs `dns` in {issuer}";
    host_dropped(certificate, host): Warning, "{certificate}: no longer covers the host \"{host}\"";
    host_covered_twice(certificate, host, other): Warning,
        "{certificate}: host \"{host}\" is also covered by {other:lower}; the oldest certificate is used";
    second_default(certificate, other): Warning,
        "{certificate}: {other:lower} is also marked as default; the oldest certificate is used";
    written_expired(certificate, time): Warning,
        "{certificate}: /certificate: expired at {time}, so clients will reject it";
    chain_expired(certificate, time): Warning,
        "{certificate}: /certificate: an issuer in the chain expired at {time}, so clients may reject it";
    not_yet_valid(certificate, time): Warning,
        "{certificate}: /certificate: is not valid before {time}, so clients will reject it until then";
    never_presented(certificate): Warning,
        "{certificate}: /certificate: no listener will present this certificate, because it is \
         not the default and its subjectAltName has no exact or wildcard (`*.`) host";
    key_resealed(certificate, key): Warning,
        "{certificate}: /privateKey: was sealed with key {key}, which this node does not have, \
         and is now sealed with this node's key, so nodes without this node's key will stop \
         serving the certificate";
    key_differs(certificate, key): Warning,
        "{certificate}: /privateKey: is sealed with this node's key, but other certificates use \
         key {key}, which this node does not have; nodes that have only that key cannot serve \
         this certificate";

    // Deletes, prunes and rollbacks.
    still_used(resource, users, effect): Warning, "{resource}: {users} to it; {effect} until it exists again";
    still_served(certificate, usage): Warning, "{certificate}: {usage}";
    certificate_still_used(certificate, users, effect): Risk,
        "{certificate}: {users} to it; {effect} until it exists again";
    certificate_deleted(certificate, usage): Risk, "{certificate}: this deletes it, although {usage}";
    older_certificate(certificate, end, present): Risk,
        "{certificate}: this brings back an older certificate, which expires at {end} instead of {present}";
    consumer_deleted(consumer): Risk, "{consumer}: this deletes it, so its credentials stop working";
    credentials_revived(consumer, credentials): Risk,
        "{consumer}: this brings back credentials that were removed since: {credentials}"
        fix "omit them if they must stay invalid";
    key_stays_revoked(consumer, keys): Remark, "{consumer}: revoked keys are not restored: {keys}"
        fix "generate another with `raftgate consumer key {consumer:name}`";
    revocations_lifted(listener, certificates): Risk,
        "{listener}: this accepts revoked certificates again: {certificates}"
        fix "set `tls.clientCRL` to the CA's current list to keep them revoked";
    revocation_list_expired(listener, issuer, end): Warning,
        "{listener}: the revocation list of {issuer} has expired at {end}, so it may lack later revocations"
        fix "get a new one from the CA";
    large_prune(deleted, total): Risk,
        "the prune deletes {deleted} of {total} resources" fix "check that the files are complete";
    managed_skipped(resources): Warning, "resources from Kubernetes or Docker were skipped: {resources}"
        fix "change their objects or labels, or set `paused: true` in a Discovery of Kubernetes";
    trial_exists(trial): Remark, "trial {trial} already tries this change, so no other was started";
    trial_aborted(resource, trial, tense): Note,
        "trial {trial} {tense} aborted, because this write keeps {resource} as it is";

    // Guards. Older command lines look for the words "not checked".
    guard_near_miss(policy, request, service, guarded): Note,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because it \
         just misses the guarded rule of {guarded|another team's route}"
        fix "to guard the whole path, attach the policy to the service or the listener with `appliesTo`";
    guard_shadowed(policy, request, service, rule, guarded): Note,
        "{request|a request} reaches {service|a service} without {policy|a policy}, because \
         {rule|another team's route} takes all requests from the guarded rule of {guarded|another \
         team's route}";
    guard_lost(policy, request, service, rule): Loss,
        "{request|a request} loses a guard of {policy|a policy}: {rule|another team's route} \
         takes it to {service|a service} without that guard";
    guard_detached(policy, request, guarded): Loss,
        "{request|a request} loses a guard of {policy|a policy}, and gets 500, because \
         {guarded|another team's route} has lost its listener";
    guards_unchecked(reason): Unchecked,
        "guards were not checked for all requests, because {reason}" fix "see `raftgate status` afterwards";
    place_unserved(policy, entry): Warning,
        "{policy}: no rule serves {entry} from `appliesTo`" fix "check its spelling";
    place_unattached(policy): Note, "{policy} applies to nothing yet, because `appliesTo` only narrows it"
        fix "set `listeners`, or name it in a service or route";

    // Accounts.
    accounts_overlap(entry, accounts, effect): Warning, "the {entry} overlaps with {accounts}, {effect}";
    scope_shrinks(resources): Warning,
        "the new scope does not cover {resources}, which the account can then neither change nor delete";
    routes_left(routes): Remark,
        "the account leaves {routes}; unless another account has its prefix, shared services now \
         treat it like an admin's route";
    account_needs_oidc(): Warning, "`subjects` and `groups` need `admin.oidc`, which this node lacks";
    literal_star(subject): Warning,
        "the `*` in the subject {subject} is literal" fix "use `subjectPatterns` (--subject-pattern)";
    open_prefix(prefix): Warning,
        "the prefix \"{prefix}\" also covers names such as \"{prefix}2\"" fix "consider \"{prefix}-\"";

    // The limits of a response.
    more_risks(count): Risk, "and {count} more certificates or consumers";
    more_warnings(amount): Warning, "and {amount}";
    more_losses(count): Loss, "and {count} more such requests";
    more_notes(count): Note, "and {count} more notes";
    more_advice(): Note, "there is more advice" fix "see `raftgate lint`";
    advice_outdated(revision): Note,
        "this node serves revision {revision}, so the advice ignores later changes" fix "ask another node";
    check_failed(): Warning, "the checks of this write have failed" fix "see the node's log";
    checks_skipped(): Note,
        "some checks were skipped, because this node cannot preview the write"
        fix "see `raftgate status` afterwards";

    // Advice. A dismissal is stored under the code's name.
    any_consumer(policy, other): Advice,
        "the consumers that are meant for {other} pass here too" fix "name the allowed ones in `access`";
    still_accepted(consumer, policy): Advice, "{policy} still accepts the removed certificate or subject"
        fix "keep the consumer with `enabled: false`, or add `access`";
    shared_access_token(policy, field): Advice, "every backend behind its `{field}` gets the users' access tokens"
        fix "set `forwardAccessToken` only in a policy for your own routes";
    no_method(policy): Advice, "`authentication.jwt` is empty, so every request is refused" fix "add an issuer";
    template_stops_cache(policy, route, header): Advice,
        "a template sets {header} for {route}, so only its responses with `public` or `s-maxage` are cached"
        fix "list the header in `cache.unkeyedHeaders` if no response depends on it, or else in `cache.key.headers`";
    unknown_method(resource, method): Advice, "{method} is not a registered method" fix "check its spelling";
    sticky_drain(service, route): Advice,
        "the sessions of {route} stay on the endpoints with weight 0"
        fix "remove those endpoints to move them";
    nginx_host(route): Advice, "the hostname `_` matches only itself" fix "for all hosts, omit `hostnames`";
    nginx_variable(resource, variable, replacement): Advice,
        "a `value` is sent literally" fix "replace ${variable} with {replacement}";
    unserved_hosts(policy, hosts): Hint,
        "{policy} guards nothing, because no route serves {hosts}" fix "correct `appliesTo.hostnames`";
    udp_open_to_all(route): Hint,
        "{route} accepts all addresses, so a forged sender can direct its responses at somebody else"
        fix "if it is not meant to be public, attach a policy with `addresses.allow`";
    place_closes_stream(policy, route): Hint,
        "{policy} applies to every connection of {route}, because a connection has no path"
        fix "if it is meant for HTTP, attach it only to HTTP listeners, routes or services";
    fallback_lacks_identity(service, fallback, policy, header): Hint,
        "{service}: its fallback {fallback} does not get the header {header} from {policy}"
        fix "if it needs that identity, add the policy to the fallback too";
    exception_admits_nothing(policy, exception, route, path): Remark,
        "{policy}: the exception {exception} admits nothing, because {route} rewrites it to {path}, which is covered"
        fix "add {path} to `exceptPaths`";
    unused_guard(policy): Hint, "{policy} guards nothing" fix "set `listeners`, or name it in a service or route";

    // The status of members.
    not_joined(cause): Critical("NoQuorum"), "This node has not joined a cluster yet" detail "{cause}";
    no_quorum(node, cause): Critical("NoQuorum"), "Node {node} has no quorum" detail "{cause}";
    member_unreachable(node, observer, address, effect): Problem("MemberUnreachable"), "Node {node} is unreachable"
        detail "Node {observer} gets no response from {address}.{effect}";
    diverged(node, difference): Critical("Diverged"), "Node {node} has different data" detail "{difference}";
    table_rebuilt(node, difference): Critical("Diverged"),
        "Node {node} had to rebuild its routing table" detail "{difference}";
    revision_outdated(node, served, latest): Problem("RevisionOutdated"), "Node {node} still serves revision {served}"
        detail "The latest revision is {latest}.";
    storage_failed(node, reason): Critical("StorageFailed"), "The storage of node {node} has failed" detail "{reason}."
        fix "Free space on the disk or repair it, and restart the node.";
    publisher_panicked(node, effect): Critical("TableFrozen"),
        "The publisher of node {node} has panicked" detail "{effect}";
    revision_held(node, revision): Critical("TableFrozen"), "Node {node} holds revision {revision}"
        detail "It serves no later change, including revoked keys."
        fix "Undo the change that made this necessary, and restart the node without --hold-revision.";
    further_writes(node, cause): Critical("FurtherWrites"),
        "Node {node} has further writes, which the cluster has lost" detail "{cause}";
    old_disk(node, cause): Problem("OldDisk"),
        "Node {node} has started from an older copy of its disk" detail "{cause}";
    other_cluster(node, cause): Critical("OtherCluster"),
        "Node {node} belongs to another cluster than its settings name" detail "{cause}";
    not_receiving(node, cause): Critical("NotReceiving"), "Node {node} receives no changes" detail "{cause}";
    second_address(node, cause): Problem("SecondAddress"), "Node {node} runs at another address" detail "{cause}";
    clock_skew(node, cause): Problem("ClockSkew"), "The clock of node {node} is wrong" detail "{cause}";
    disk_hung(node, cause): Critical("DiskHung"), "The disk of node {node} hangs" detail "{cause}";
    peer_port_unreachable(node, cause): Critical("PeerPortUnreachable"),
        "The peer port of node {node} is unreachable" detail "{cause}";
    writes_failing(node, cause): Critical("WritesFailing"), "Writes at node {node} fail" detail "{cause}";
    large_packets_lost(node, cause): Critical("LargePacketsLost"),
        "Large packets from node {node} are lost" detail "{cause}";
    backup_failing(node, cause): Problem("BackupFailing"), "The backups of node {node} fail" detail "{cause}";
    renewal_failing(node, cause): Problem("RenewalFailing"),
        "Node {node} cannot renew its certificate" detail "{cause}";
    promotion_failing(cause): Problem("PromotionFailing"), "The leader cannot promote a spare" detail "{cause}";
    rotation_unfinished(cause): Problem("RotationUnfinished"),
        "The rotation of the CA is not finished" detail "{cause}";
    too_few_voters(nodes, commands): Notice("TooFewVoters"),
        "Promoting {nodes} would let the cluster survive one more failure"
        detail "A learner does not vote." fix "Run {commands}.";
    connections_refused(node, cause, frequency, remedy): Problem("ConnectionsRefused"),
        "Node {node} has refused {cause}" detail "{frequency}"
        fix "{remedy}";
    connections_were_refused(node, cause, frequency, remedy): Notice("ConnectionsRefused"),
        "Node {node} has refused {cause}" detail "{frequency}"
        fix "{remedy}";
    proxy_sender_refused(listener, address): Notice("ConnectionsRefused"),
        "Listener {listener:name} has refused {address}, which may not send PROXY headers"
        fix "If it is a load balancer, add it to `proxy_protocol_from` in the node's file, or to the resource's \
            `proxyProtocolFrom`.";
    log_lines_lost(node, log, frequency, remedy): Problem("LogLinesLost"),
        "Node {node} has lost lines of its {log} log" detail "{frequency}"
        fix "{remedy}";
    log_lines_were_lost(node, log, frequency, remedy): Notice("LogLinesLost"),
        "Node {node} has lost lines of its {log} log" detail "{frequency}"
        fix "{remedy}";
    task_panicked(task): Critical("TaskPanicked"), "The background task {task} has panicked"
        fix "Restart the node, and report the panic in its log.";
    reload_incomplete(cause): Problem("ReloadIncomplete"),
        "The configuration file is not fully applied" detail "{cause}";
    node_setting(nodes, message): Remark, "{nodes}: {message}";
    low_feature_level(message): Remark, "{message}";
    zone_has_majority(zone, count, total): Remark,
        "zone {zone} has {count} of {total} voters, so changes stop if it fails"
        fix "spread the voters over three zones";

    // The status of keys and certificates.
    key_missing(node, keys, secrets): Critical("EncryptionKeysDiffer"), "Node {node} lacks the encryption key {keys}"
        detail "It cannot decrypt {secrets}."
        fix "Give it the others' `secrets.key_file`, add an older key to \
            `secrets.previous_key_files`, or upload those secrets again.";
    key_not_shared(key, nodes): Problem("EncryptionKeysDiffer"), "The encryption key {key} is missing on {nodes}"
        fix "Give all nodes the same `secrets.key_file`.";
    key_in_rotation(keys, secrets): Problem("EncryptionKeysDiffer"), "Secrets still need the old encryption key {keys}"
        detail "They are in {secrets}. The leader is encrypting them again.";
    key_rotation_waits(keys, secrets, key, nodes): Problem("EncryptionKeysDiffer"),
        "Secrets still need the old encryption key {keys}"
        detail "They are in {secrets}. The leader encrypts them again once the key {key} is also \
            `secrets.key_file` on {nodes}.";
    key_not_exported(cause): Notice("KeyNotExported"), "The encryption key has not been exported" detail "{cause}";
    token_expiring(account, expiry, token): Problem("TokenExpiring"), "A token of account {account} {expiry}"
        fix "Create a new one, and revoke {token}.";
    credential_expiring(consumer, credential, expiry): Problem("CredentialExpiring"),
        "The {credential} of consumer {consumer:name} {expiry}"
        detail "It was used in the last week." fix "Give the client a new credential, and then remove this one.";
    node_certificate_expiring(node, purpose, expiry): Problem("NodeCertificateExpiring"),
        "The {purpose} certificate of node {node} {expiry}"
        detail "This is the earliest expiry in its chain, including the CA."
        fix "Replace its files; the node reloads them.";
    certificate_expiring(certificate, part, expiry, hosts): Problem("CertificateExpiring"),
        "{part} {certificate:name} {expiry}"
        detail "It covers {hosts}.";
    certificate_expired(certificate, part, hosts): Critical("CertificateExpiring"),
        "{part} {certificate:name} has expired"
        detail "It covers {hosts}.";
    renewal_overdue(certificate, part, expiry, hosts): Problem("CertificateNotRenewed"),
        "{part} {certificate:name} {expiry}"
        detail "It covers {hosts}.";
    renewal_missed(certificate, part, hosts): Critical("CertificateNotRenewed"),
        "{part} {certificate:name} has expired" detail "It covers {hosts}.";
    not_issued(certificate, hosts, reason): Problem("CertificateNotRenewed"),
        "{certificate:plain} has not been issued" detail "It is needed for {hosts}. {reason}";
    more_not_issued(count, hosts): Problem("CertificateNotRenewed"), "Further hosts without a certificate: {count}"
        detail "They are {hosts}." fix "`raftgate get certificates` has the reason for each.";
    waiting_for_dns(count, hosts): Notice("CertificateNotRenewed"), "Hosts that wait for their DNS records: {count}"
        detail "They are {hosts}." fix "`raftgate certificate status HOST` shows what to set.";
    first_certificates(count, hosts): Notice("CertificateNotRenewed"),
        "Hosts whose first certificate is being ordered: {count}" detail "They are {hosts}.";
    dns_check_failing(issuer, cause): Problem("CertificateNotRenewed"),
        "Issuer {issuer:name} cannot check the DNS records of new hosts" detail "It orders none of them: {cause}.";
    former_ca(certificate, server, issuer): Problem("CertificateNotRenewed"), "{certificate:plain} is from a former CA"
        detail "Clients may not trust {server}, and {issuer:plain} has not replaced it.";
    no_second_ca(issuer, certificate, reason): Problem("CertificateNotRenewed"),
        "{issuer:plain} lacks a working second CA"
        detail "For certificate {certificate:name}, {reason}.";
    handshakes_fail(listener, remedy): Problem("HandshakesFailing"), "Every handshake at listener {listener:name} fails"
        detail "It has routes, but no certificate." fix "{remedy}.";
    handshakes_would_fail(listener, remedy): Notice("HandshakesFailing"),
        "Every handshake at listener {listener:name} would fail"
        detail "It has routes, but no certificate." fix "{remedy}.";

    // The status of resources.
    route_failing(route, percent, cause): Critical("RouteFailing"),
        "Route {route:name} fails {percent}% of requests" detail "{cause}";
    route_recovering(route, reason): Recovery("RouteFailing"), "Route {route:name} is recovering"
        detail "{reason} The figures need 40 seconds to follow.";
    harm_unexplained(harm): Notice("RouteFailing"),
        "{harm}" detail "They used to succeed, and no revision explains it.";
    harm_of_endpoints(harm, change): Notice("RouteFailing"), "{harm}" detail "This began after {change}.";
    change_harmful(revision, harm, advice): Effect("ChangeHarmful"),
        "Since revision {revision}, {harm}" detail "{advice}";
    guard_skipped(revision, policy, example): Problem("GuardSkipped"),
        "Requests can get around {policy:plain|a policy}" detail "{example}."
        fix "`raftgate dismiss {revision}` hides this problem.";
    resource_open(resource, source, finding): Problem("GuardSkipped"),
        "{resource:plain}{source} may admit unintended clients" detail "{finding}.";
    guard_was_lost(revision, policy, example): Effect("GuardSkipped"),
        "Since revision {revision}, requests have lost a guard of {policy:plain|a policy}" detail "{example}."
        fix "If this is intended, run `raftgate dismiss {revision}`.";
    more_guards_skipped(count): Notice("GuardSkipped"), "{count} more rules skip a guard"
        detail "They are shown once the others are fixed or dismissed.";
    endpoint_marked(service, target, actor, until): Notice("WaitsFailing"),
        "{service:plain} does not use {target} until {until}" detail "{actor} has set this mark."
        fix "To end it now, run `raftgate endpoint resume {service:name}`.";
    guards_pending(): Notice("GuardSkipped"), "The guards of the latest changes are still being checked"
        fix "Run `raftgate status` again in a minute.";
    too_many_overlaps(): Notice("GuardSkipped"), "Some guards were not checked"
        detail "Too many rules overlap. A policy with `appliesTo` guards its paths whichever rule wins.";
    container_exposed(policy, containers): Notice("GuardSkipped"), "Clients may bypass {policy:plain}"
        detail "Docker publishes the port of {containers} on all addresses."
        fix "Publish it only on the nodes' private network, as in 10.0.0.1::80.";
    untrusted_balancer(policy, address): Notice("GuardSkipped"), "{policy:plain} may admit every client"
        detail "{address} is in its list, and forwards clients that are not."
        fix "If it is a load balancer, add it to the listener's `trusted_proxies`.";
    service_down(service, total, cause): Critical("EndpointExcluded"),
        "{service:plain} has 0 of {total} endpoints" detail "{cause}";
    service_down_on_nodes(service, nodes, cause): Critical("EndpointExcluded"),
        "{service:plain} has no endpoints on {nodes}" detail "{cause}";
    endpoints_down(service, count, total, cause): Problem("EndpointExcluded"),
        "{service:plain} has {count} of {total} endpoints" detail "{cause}";
    endpoint_down_on_nodes(service, nodes, cause): Problem("EndpointExcluded"),
        "An endpoint of {service:name} is down on {nodes}" detail "{cause}";
    endpoint_failing(service, addresses): Problem("RouteFailing"), "{service:plain} has a failing endpoint"
        detail "Almost all requests to {addresses} fail, so the balancing sends few there."
        fix "Check its log, or take it out of use with `raftgate endpoint drain`.";
    breaker_open(service): Critical("BreakerOpen"),
        "The breaker of service {service:name} is open" detail "Too many requests failed.";
    service_overloaded(service, served, demand, caller, percent, setting): Problem("ServiceOverloaded"),
        "Service {service:name} is overloaded"
        detail "Clients give up in its queue. It serves {served} of {demand} requests per second. The largest caller \
                is {caller:plain|another team's consumer}, with {percent}% of the open requests."
        fix "{setting}";
    service_shedding(service, served, demand, caller, percent): Notice("ServiceOverloaded"),
        "Service {service:name} is overloaded, and sheds load as configured"
        detail "It serves {served} of {demand} requests per second. The largest caller is \
                {caller:plain|another team's consumer}, with {percent}% of the open requests.";
    service_stalled(service, demand): Problem("ServiceOverloaded"),
        "Service {service:name} is stalled"
        detail "It serves none of {demand} requests per second, because its open requests do not end."
        fix "If clients upload or read slowly, give it `buffering`, and limit each caller with `concurrency`.";
    fallback_in_use(service, cause): Problem("FallbackInUse"), "{service:plain} uses its fallback"
        detail "Its own endpoints have failed in the last minute: {cause}.";
    not_served(resource, reason): Problem("ResourceNotServed"), "{resource:plain} is not served" detail "{reason}";
    login_without_keys(policy): Problem("ResourceNotServed"), "{policy:plain} is not served"
        detail "its provider's keys have not been received; check `issuer`, and see the node's log";
    path_unavailable(service, problem): Problem("ResourceNotServed"),
        "{service:plain} {problem}" detail "Its requests get 503.";
    missing_fallback_file(service, path): Problem("ResourceNotServed"),
        "{service:plain} lacks its fallback file /{path}"
        detail "Requests for missing files get the gateway's own 404.";
    files_unsupported(cause): Problem("ResourceNotServed"), "Files cannot be served" detail "{cause}";
    script_failing(policy, cause): Problem("ScriptFailing"),
        "The script of policy {policy:name} has failed in the last minute" detail "{cause}";
    login_failing(policy, cause): Problem("LoginFailing"),
        "The login of policy {policy:name} has failed in the last minute" detail "{cause}";
    issuer_failing(cause): Problem("IssuerFailing"), "An issuer's keys cannot be fetched"
        detail "Its tokens get 503 once the stored keys are 24 hours old: {cause}";
    introspection_failing(policy, cause): Problem("IssuerFailing"),
        "The introspection endpoint of policy {policy:name} has failed in the last minute"
        detail "Its tokens get 503: {cause}";
    revocation_list_outdated(cause): Problem("RevocationListOutdated"), "A revocation list needs to be replaced"
        detail "{cause}";
    flow_limit(listener, limit): Problem("FlowLimitReached"),
        "Listener {listener:name} has displaced or refused UDP flows in the last minute"
        detail "It has reached {limit}."
        fix "Raise that limit, or end flows sooner with the route's `responses` or `idleTimeout`.";
    memory_limit(listener, client): Problem("MemoryLimitReached"),
        "Listener {listener:name} has closed connections or streams in the last minute, because memory was short"
        detail "The client {client} had the most."
        fix "Block that client, or give the node more memory.";
    buffering_skipped(service, cause): Problem("BufferingSkipped"),
        "Bodies of service {service:name} were streamed instead of buffered in the last minute" detail "{cause}."
        fix "Give the node's `[buffers]` more room, or a writable `dir` with more space.";
    buffer_share_used_up(service): Notice("BufferingSkipped"),
        "A client of service {service:name} has used up its share of the buffers, so its bodies were streamed"
        fix "If that client is a load balancer, add it to `trusted_proxies`. Otherwise raise `buffers.disk`.";
    slow_clients(service): Notice("BufferingSkipped"),
        "Requests to service {service:name} were late while slow clients kept others open there"
        fix "If its workers serve one request at a time, give the service `buffering`.";
    export_failing(cause): Problem("ExportFailing"), "The collector does not get all telemetry"
        detail "The node cannot export {cause}";
    traces_not_exported(policy): Notice("ExportFailing"),
        "{policy:plain} has a `traceShare`, but no collector gets traces"
        fix "Set `tracing.otlp_endpoint` in the node's file, and reload.";
    quota_full(policy): Problem("QuotaFull"), "The quota of policy {policy:name} has no room for further callers"
        detail "New callers are not counted, and get 503 if it has a limit."
        fix "Remove old ones with `raftgate usage reset --history`.";
    quota_estimated(policy, percent): Notice("QuotaFull"),
        "{percent}% of the usage of policy {policy:name} is estimated"
        detail "Those responses were cancelled, or stated no cost."
        fix "For OpenAI's streams, set `cost.tokens.includeUsage`.";
    quota_path_estimated(policy, path): Notice("QuotaFull"),
        "The tokens of calls to {path} are often estimated for policy {policy:name}"
        detail "Their responses were cancelled, or had no usage in a known form."
        fix "If these calls generate no tokens, give them a rule without this policy.";
    registry_failing(registry, problems): Problem("RegistryFailing"),
        "Registry {registry:name} has a problem" detail "{problems}";
    containers_unready(containers): Notice("RegistryFailing"), "Some containers are not ready, and get no requests"
        detail "They are starting, unhealthy, paused, or not in any network: {containers}.";
    containers_unrouted(containers): Notice("RegistryFailing"), "No route leads to some containers"
        detail "They have labels, but name no host: {containers}."
        fix "Add the label raftgate.host, or write a route to their service.";
    listener_failed(listener, state, reason): Problem("ListenerFailed"),
        "{listener:plain} is {state}" detail "{reason}";
    listener_not_allowed(listener): Problem("ListenerFailed"), "{listener:plain} is NotAllowed on all nodes"
        detail "No node's file has `[listener_resources]`, so its port is not open.";
    http3_unavailable(listener, reason): Problem("ListenerFailed"),
        "Listener {listener:name} does not serve HTTP/3" detail "{reason}";
    http3_blocked(listener, reason): Problem("ListenerFailed"),
        "Listener {listener:name} seems unreachable over HTTP/3" detail "{reason}";
    http3_small_buffers(listener, reason): Notice("ListenerFailed"),
        "Listener {listener:name} has small buffers for HTTP/3" detail "{reason}";
}
