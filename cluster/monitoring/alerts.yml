# Alerts for raftgate. `raftgate status` and the console report the same problems under the same names.
# The ranges need a scrape at least once a minute.
groups:
  - name: raftgate
    rules:
      - alert: RaftgateNodeDown
        expr: up{job=~"raftgate.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          remedy: docs/operate/members.md#replace-a-lost-node
      - alert: RaftgateNoQuorum
        expr: raftgate_raft_has_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum, so it cannot accept changes"
          remedy: docs/operate/troubleshooting.md#no-leader
      - alert: RaftgateMemberUnreachable
        expr: min by (job, member) (raftgate_member_reachable) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} is unreachable from another node"
          remedy: docs/operate/members.md#replace-a-lost-node
      - alert: RaftgateStorageFailed
        expr: raftgate_storage_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "The storage of {{ $labels.instance }} has failed"
          remedy: docs/operate/failures.md#a-disk-is-full-or-fails
      - alert: RaftgateDiverged
        expr: raftgate_raft_diverged == 1 or raftgate_table_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found different data"
          remedy: docs/operate/failures.md#a-node-has-diverged
      - alert: RaftgateRevisionOutdated
        expr: raftgate_table_revision < on (job) group_left max by (job) (raftgate_table_revision offset 1m)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has served an outdated revision for a minute"
          remedy: docs/operate/troubleshooting.md#no-leader
      - alert: RaftgateTableFrozen
        expr: raftgate_table_frozen > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} serves no further change"
          remedy: docs/operate/failures.md#if-a-change-crashes-every-node
      - alert: RaftgateFurtherWrites
        expr: raftgate_member_problems{kind="further_writes"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a member with changes that the cluster has lost"
          remedy: docs/operate/failures.md#disk-snapshots
      - alert: RaftgateOldDisk
        expr: raftgate_member_problems{kind="old_disk"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a member that started from an older copy of its disk"
          remedy: docs/operate/failures.md#disk-snapshots
      - alert: RaftgateOtherCluster
        expr: raftgate_member_problems{kind="other_cluster"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a member whose settings name another cluster"
          remedy: docs/operate/failures.md#separate-clusters
      - alert: RaftgateNotReceiving
        expr: raftgate_member_problems{kind="not_receiving"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a member that receives no changes"
          remedy: docs/operate/members.md#change-an-address
      - alert: RaftgateSecondAddress
        expr: raftgate_member_problems{kind="second_address"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a member, or its clone, at another address"
          remedy: docs/operate/failures.md#clones
      - alert: RaftgateClockSkew
        expr: raftgate_member_problems{kind="clock_skew"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a member whose clock is wrong"
          remedy: docs/operate/failures.md#clocks
      - alert: RaftgateDiskHung
        expr: raftgate_member_problems{kind="disk_hung"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a member whose disk hangs"
          remedy: docs/operate/failures.md#slow-and-failing-machines
      - alert: RaftgatePeerPortUnreachable
        expr: raftgate_member_problems{kind="peer_port_unreachable"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a node that other voters cannot connect to"
          remedy: docs/operate/failures.md#slow-and-failing-machines
      - alert: RaftgateBackupFailing
        expr: raftgate_member_problems{kind="backup_failing"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a node cannot write its scheduled backup"
          remedy: docs/operate/backups.md
      - alert: RaftgateKeyNotExported
        expr: raftgate_member_problems{kind="key_not_exported"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: scheduled backups need a key that exists only on the nodes"
          remedy: docs/operate/backups.md
      - alert: RaftgateWaitsFailing
        expr: increase(raftgate_waits_total{result=~"timed_out|full"}[5m]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: requests wait in vain for an endpoint of service {{ $labels.service }}"
          remedy: docs/reference/deploys.md
      - alert: RaftgateRenewalFailing
        expr: raftgate_member_problems{kind="renewal_failing"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a node cannot sign its own certificate"
          remedy: docs/operate/node-tls.md
      - alert: RaftgatePromotionFailing
        expr: raftgate_member_problems{kind="promotion_failing"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a spare cannot be promoted"
          remedy: docs/operate/members.md#automatic-voters
      - alert: RaftgateRotationUnfinished
        expr: raftgate_member_problems{kind="rotation_unfinished"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a rotation of the CA has not been finished"
          remedy: docs/operate/node-tls.md
      - alert: RaftgateLargePacketsLost
        expr: raftgate_member_problems{kind="large_packets_lost"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a node whose large packets are lost"
          remedy: docs/operate/failures.md#slow-and-failing-machines
      - alert: RaftgateWritesFailing
        expr: raftgate_member_problems{kind="writes_failing"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a member whose writes have failed for 10 seconds"
          remedy: docs/operate/failures.md#slow-and-failing-machines
      - alert: RaftgateConnectionsRefused
        expr: increase(raftgate_connections_refused_total{reason=~"open_files|peer_port"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused connections ({{ $labels.reason }})"
          remedy: docs/reference/limits.md
      - alert: RaftgateLogLinesLost
        expr: >-
          increase(raftgate_audit_log_dropped_total[10m]) > 0 or increase(raftgate_access_log_dropped_total[10m]) > 0
          or increase(raftgate_log_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost lines of a log"
          remedy: docs/operate/failures.md#a-disk-is-full-or-fails
      - alert: RaftgateTooFewVoters
        expr: >-
          count by (job, instance) (raftgate_member_reachable{role="voter"}) < 3 and sum by (job, instance) (raftgate_member_reachable) >= 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster of {{ $labels.instance }} survives no failure until its learners are promoted"
          remedy: docs/operate/members.md#add-a-node
      - alert: RaftgateBackupOverdue
        expr: time() - (max by (job) (raftgate_last_backup_timestamp_seconds) != 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The last backup is over two days old"
          remedy: docs/operate/backups.md
      - alert: RaftgateNodeCertificateExpiring
        expr: >-
          (raftgate_peer_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
          or (raftgate_admin_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days"
          remedy: docs/operate/node-tls.md
      - alert: RaftgateChangeHarmful
        expr: sum by (job) (raftgate_harmed_requests) > 0
        labels: {severity: warning}
        annotations:
          summary: "A recent revision makes the gateway refuse or misroute requests"
          remedy: docs/guides/safe-changes.md#notice-harm
      - alert: RaftgateGuardSkipped
        expr: max by (job) (raftgate_guard_findings) > 0
        labels: {severity: warning}
        annotations:
          summary: "Requests can reach a backend without their guard"
          remedy: docs/guides/guards.md#holes-and-losses
      - alert: RaftgateRouteFailing
        expr: >-
          sum by (job, route) (rate(raftgate_request_results_total{route!="", result=~"failed|broken"}[3m]))
          / sum by (job, route) (rate(raftgate_request_results_total[3m])) > 0.02
          and sum by (job, route) (increase(raftgate_request_results_total{result=~"failed|broken"}[3m])) >= 15
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Route {{ $labels.route }} fails more than 2% of requests"
          remedy: docs/operate/troubleshooting.md#502
      - alert: RaftgateProxyErrors
        expr: >-
          sum by (job, error) (rate(raftgate_proxy_errors_total{error=~"connection_.*|dns_.*|tls_.*|destination_unavailable|http_protocol_error|http_response_.*|proxy_.*_error"}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The gateway responds with {{ $labels.error }}"
          remedy: docs/reference/http.md#errors-of-the-gateway
      - alert: RaftgateEndpointExcluded
        expr: min by (job, service, endpoint) (raftgate_endpoint_excluded_timestamp_seconds{reason!="unchecked"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Endpoint {{ $labels.endpoint }} of {{ $labels.service }} gets no requests"
          remedy: docs/reference/service.md#health
      - alert: RaftgateBreakerOpen
        expr: sum by (job, service) (rate(raftgate_limit_exceeded_total{limit="breaker"}[3m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "The breaker of service {{ $labels.service }} is open"
          remedy: docs/reference/service.md#limits
      - alert: RaftgateScriptFailing
        expr: sum by (job, policy) (rate(raftgate_script_failures_total[3m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The script of policy {{ $labels.policy }} fails"
          remedy: docs/reference/scripts.md#failures-and-limits
      - alert: RaftgateLoginFailing
        expr: sum by (job, policy) (rate(raftgate_login_failures_total[3m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The renewals or logouts of policy {{ $labels.policy }} fail"
          remedy: docs/reference/login.md#errors
      - alert: RaftgateListenerFailed
        expr: raftgate_listener_failed > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Listener {{ $labels.listener }} is {{ $labels.state }} on {{ $labels.instance }}"
          remedy: docs/reference/listener.md#states
      - alert: RaftgateHandshakesFailing
        expr: increase(raftgate_tls_handshake_failures_total{reason="no_certificate"}[10m]) > 0 unless on (instance) raftgate_certificate_expiry_seconds
        labels: {severity: warning}
        annotations:
          summary: "Every TLS handshake on {{ $labels.instance }} fails, because there is no certificate"
          remedy: docs/guides/https.md#serve-https
      - alert: RaftgateResourceNotServed
        expr: raftgate_table_not_compiled > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve a resource"
          remedy: docs/operate/monitoring.md#alerts
      - alert: RaftgateRegistryFailing
        expr: sum by (job, source) (rate(raftgate_discovery_errors_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queries to registry {{ $labels.source }} fail"
          remedy: docs/reference/discovery.md#if-a-registry-fails
      - alert: RaftgateCertificateExpiring
        expr: >-
          min by (job, certificate) (raftgate_certificate_expiry_seconds unless raftgate_acme_certificate_expiry_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "Certificate {{ $labels.certificate }} expires within 14 days"
          remedy: docs/reference/certificate.md
      # Use one day for certificates that are valid for less than a month.
      - alert: RaftgateCertificateNotRenewed
        expr: min by (job, certificate) (raftgate_acme_certificate_expiry_seconds) - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Certificate {{ $labels.certificate }} is missing or was not renewed"
          remedy: docs/reference/acmeissuer.md#renewals-and-failures
      - alert: RaftgateTokenExpiring
        expr: min by (job, account, token) (raftgate_token_expiry_timestamp_seconds) - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A token of account {{ $labels.account }} expires within 7 days"
          remedy: docs/reference/accounts.md#accounts-and-tokens
      - alert: RaftgateCredentialExpiring
        expr: max by (job) (raftgate_credentials_expiring) > 0
        labels: {severity: warning}
        annotations:
          summary: "A consumer's key or password is in use, and expires within 7 days"
          remedy: docs/reference/consumer.md#expiry-and-revocation
      - alert: RaftgateEncryptionKeysDiffer
        expr: max by (job) (raftgate_encryption_keys_differ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node lacks an encryption key, or a change of the key has not finished"
          remedy: docs/operate/rotation.md#change-the-encryption-key
      - alert: RaftgateTaskPanicked
        expr: raftgate_tasks_panicked > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost a background task"
          remedy: docs/operate/upgrades.md#restart-in-place
      - alert: RaftgateReloadIncomplete
        expr: raftgate_reload_incomplete > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not use all of its configuration file"
          remedy: docs/reference/node.md#reload
      - alert: RaftgateFallbackInUse
        expr: max by (job) (raftgate_fallbacks_in_use) > 0
        labels: {severity: warning}
        annotations:
          summary: "A service fails, and its fallback gets the requests"
          remedy: docs/guides/failover.md
      - alert: RaftgateServiceOverloaded
        expr: max by (job, service) (raftgate_service_overloaded) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients give up in the queue of service {{ $labels.service }}"
          remedy: docs/guides/overload.md
      - alert: RaftgateQuotaFull
        expr: max by (job) (raftgate_quotas_full) > 0
        labels: {severity: warning}
        annotations:
          summary: "A quota has no room for further callers"
          remedy: docs/reference/quotas.md#accuracy-and-limits
      - alert: RaftgateBufferingSkipped
        expr: sum by (instance, reason) (increase(raftgate_buffering_skipped_total{reason!="client_share"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} streams bodies that it should buffer ({{ $labels.reason }})"
          remedy: docs/reference/service.md#buffering
      - alert: RaftgateFlowLimitReached
        expr: sum by (instance, route) (increase(raftgate_streams_total{kind="UDPRoute", result=~"displaced|limited"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} displaces or refuses flows of UDP route {{ $labels.route }}"
          remedy: docs/reference/stream-routes.md#limits-on-flows
      - alert: RaftgateMemoryLimitReached
        expr: increase(raftgate_connections_ended_total{reason="memory"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes connections because it is short of memory"
          remedy: docs/reference/limits.md#unread-bodies
      - alert: RaftgateExportFailing
        expr: raftgate_exports_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send all telemetry to its collector"
          remedy: docs/reference/traces.md#delivery
      - alert: RaftgateIssuerFailing
        expr: raftgate_issuers_failing > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch an issuer's keys, or check its opaque tokens"
          remedy: docs/reference/authentication.md#how-nodes-get-an-issuers-keys
      - alert: RaftgateRevocationListOutdated
        expr: raftgate_revocation_lists_outdated > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a revocation list that needs to be replaced"
          remedy: docs/reference/certificate.md#revocation
