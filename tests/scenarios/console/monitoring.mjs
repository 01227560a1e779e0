// Checks cluster/monitoring with promtool, and with a Prometheus that scrapes the demo.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { existsSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';

import { api, inProject, raftgate, startDemo, until } from './support/cluster.mjs';

const yaml = createRequire(inProject('target/clients/'))('yaml');
const file = (name) => inProject(`cluster/monitoring/${name}`);
const promtool = (words, input) => execFileSync('promtool', words, { input, stdio: ['pipe', 'inherit', 'inherit'] });
const { rules } = yaml.parse(readFileSync(file('alerts.yml'), 'utf8')).groups[0];

// For each alert, its series with their values per minute if all is well, and if the alert must fire.
const FAR = '9000000+0x20';
const SOON = '400000+0x20';
const CASES = {
  NodeDown: [['up{job="raftgate"}', '1+0x20', '0+0x20']],
  NoQuorum: [['raftgate_raft_has_quorum', '1+0x20', '0+0x20']],
  MemberUnreachable: [['raftgate_member_reachable{instance="a",member="3"}', '1+0x20', '0+0x20'], ['raftgate_member_reachable{instance="c",member="3"}', '1+0x20', '1+0x20']],
  StorageFailed: [['raftgate_storage_failed', '0+0x20', '1+0x20']],
  Diverged: [['raftgate_raft_diverged', '0+0x20', '1+0x20']],
  RevisionOutdated: [['raftgate_table_revision{instance="a"}', '10+5x20', '10+5x20'], ['raftgate_table_revision{instance="b"}', '9+5x20', '10+0x20']],
  TableFrozen: [['raftgate_table_frozen', '0+0x20', '1+0x20']],
  FurtherWrites: [['raftgate_member_problems{kind="further_writes"}', '0+0x20', '1+0x20']],
  OldDisk: [['raftgate_member_problems{kind="old_disk"}', '0+0x20', '1+0x20']],
  OtherCluster: [['raftgate_member_problems{kind="other_cluster"}', '0+0x20', '1+0x20']],
  NotReceiving: [['raftgate_member_problems{kind="not_receiving"}', '0+0x20', '1+0x20']],
  SecondAddress: [['raftgate_member_problems{kind="second_address"}', '0+0x20', '1+0x20']],
  ClockSkew: [['raftgate_member_problems{kind="clock_skew"}', '0+0x20', '1+0x20']],
  DiskHung: [['raftgate_member_problems{kind="disk_hung"}', '0+0x20', '1+0x20']],
  PeerPortUnreachable: [['raftgate_member_problems{kind="peer_port_unreachable"}', '0+0x20', '1+0x20']],
  BackupFailing: [['raftgate_member_problems{kind="backup_failing"}', '0+0x20', '1+0x20']],
  KeyNotExported: [['raftgate_member_problems{kind="key_not_exported"}', '0+0x20', '1+0x20']],
  WaitsFailing: [['raftgate_waits_total{result="timed_out",service="shop"}', '5+0x20', '5+1x20']],
  RenewalFailing: [['raftgate_member_problems{kind="renewal_failing"}', '0+0x20', '1+0x20']],
  PromotionFailing: [['raftgate_member_problems{kind="promotion_failing"}', '0+0x20', '1+0x20']],
  RotationUnfinished: [['raftgate_member_problems{kind="rotation_unfinished"}', '0+0x20', '1+0x20']],
  LargePacketsLost: [['raftgate_member_problems{kind="large_packets_lost"}', '0+0x20', '1+0x20']],
  WritesFailing: [['raftgate_member_problems{kind="writes_failing"}', '0+0x20', '1+0x20']],
  ConnectionsRefused: [['raftgate_connections_refused_total{reason="open_files"}', '5+0x20', '5+1x20']],
  LogLinesLost: [['raftgate_audit_log_dropped_total', '5+0x20', '5+1x20']],
  TooFewVoters: [1, 2].map((id) => [`raftgate_member_reachable{member="${id}",role="voter"}`, '1+0x20', '1+0x20']).concat([['raftgate_member_reachable{member="3",role="learner"}', '1 stale', '1+0x20']]),
  BackupOverdue: [['raftgate_last_backup_timestamp_seconds', '-90000+0x20', '-180000+0x20']],
  NodeCertificateExpiring: [['raftgate_peer_certificate_expiry_timestamp_seconds', '0+0x20', '0+0x20'], ['raftgate_admin_certificate_expiry_timestamp_seconds', FAR, SOON]],
  GuardSkipped: [['raftgate_guard_findings', '0+0x20', '1+0x20']],
  ChangeHarmful: [['raftgate_harmed_requests', '0+0x20', '1+0x20']],
  RouteFailing: [['raftgate_request_results_total{route="a",result="succeeded"}', '0+1000x20', '0+1000x20'], ['raftgate_request_results_total{route="a",result="broken"}', '0+10x20', '0+30x20']],
  ProxyErrors: [['raftgate_proxy_errors_total{error="destination_not_found"}', '0+600x20', '0+600x20'], ['raftgate_proxy_errors_total{error="connection_refused"}', '0+1x20', '0+60x20']],
  EndpointExcluded: [['raftgate_endpoint_excluded_timestamp_seconds{reason="ejected"}', '1 stale', '1+0x20']],
  BreakerOpen: [['raftgate_limit_exceeded_total{limit="breaker"}', '5+0x20', '5+9x20']],
  ScriptFailing: [['raftgate_script_failures_total{policy="a"}', '5+0x20', '5+9x20']],
  LoginFailing: [['raftgate_login_failures_total{policy="a"}', '5+0x20', '5+9x20']],
  ListenerFailed: [['raftgate_listener_failed', '0+0x20', '1+0x20']],
  ResourceNotServed: [['raftgate_table_not_compiled', '0+0x20', '1+0x20']],
  RegistryFailing: [['raftgate_discovery_errors_total', '3+0x20', '3+4x20']],
  CertificateExpiring: [['raftgate_certificate_expiry_seconds{certificate="a"}', FAR, SOON]],
  CertificateNotRenewed: [['raftgate_acme_certificate_expiry_seconds{certificate="a"}', FAR, '0+0x20']],
  CredentialExpiring: [['raftgate_credentials_expiring', '0+0x20', '1+0x20']],
  TaskPanicked: [['raftgate_tasks_panicked', '0+0x20', '1+0x20']],
  ReloadIncomplete: [['raftgate_reload_incomplete', '0+0x20', '1+0x20']],
  FallbackInUse: [['raftgate_fallbacks_in_use', '0+0x20', '1+0x20']],
  ServiceOverloaded: [['raftgate_service_overloaded{service="a"}', '0+0x20', '1+0x20']],
  HandshakesFailing: [['raftgate_tls_handshake_failures_total{reason="no_certificate"}', '0+0x20', '0+1x20']],
  QuotaFull: [['raftgate_quotas_full', '0+0x20', '1+0x20']],
  BufferingSkipped: [['raftgate_buffering_skipped_total{reason="disk"}', '0+0x20', '0+1x20']],
  FlowLimitReached: [['raftgate_streams_total{kind="UDPRoute", route="a", result="displaced"}', '0+0x20', '0+1x20']],
  MemoryLimitReached: [['raftgate_connections_ended_total{reason="memory"}', '0+0x20', '0+1x20']],
  ExportFailing: [['raftgate_exports_failing', '0+0x20', '1+0x20']],
  RevocationListOutdated: [['raftgate_revocation_lists_outdated', '0+0x20', '1+0x20']],
  IssuerFailing: [['raftgate_issuers_failing', '0+0x20', '1+0x20']],
  EncryptionKeysDiffer: [['raftgate_encryption_keys_differ', '0+0x20', '1+0x20']],
  TokenExpiring: [['raftgate_token_expiry_timestamp_seconds{account="a"}', FAR, SOON]],
};

// Returns the samples of a scrape every `interval` seconds, in steps of 5 s. Like real scrapes, none is at the time of an evaluation.
function scraped(perMinute, interval) {
  const [, start, increase] = perMinute.match(/^(-?\d+)\+(\d+)x/) ?? [];
  const sample = (seconds) => (seconds % interval === 5 ? Number(start) + (increase * seconds) / 60 : '_');
  return start ? Array.from({ length: 200 }, (_, step) => sample(5 * step)).join(' ') : perMinute;
}
const tests = rules.flatMap(({ alert }) =>
  [[false, 15], [true, 15], [false, 60], [true, 60]].map(([fires, interval]) => ({
    interval: '5s',
    input_series: CASES[alert.replace('Raftgate', '')].map(([series, calm, firing]) => ({ series, values: scraped(fires ? firing : calm, interval) })),
    promql_expr_test: [
      {
        expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
        eval_time: '15m',
        exp_samples: fires ? [{ labels: `{alertname="${alert}"}`, value: 1 }] : [],
      },
    ],
  })),
);
writeFileSync('tests.yml', yaml.stringify({ rule_files: [file('alerts.yml')], tests }));
promtool(['check', 'config', file('prometheus.yml')]);
promtool(['test', 'rules', 'tests.yml']);

const source = readFileSync(inProject('src/observe/src/metrics.rs'), 'utf8');
for (const { expr, annotations } of rules) {
  for (const [name] of expr.matchAll(/raftgate_\w+/g)) assert.ok(source.includes(`"${name}"`), name);
  const [page, anchor] = annotations.remedy.split('#');
  assert.ok(existsSync(inProject(page)), page);
  // An anchor omits the apostrophes of its heading.
  if (anchor) assert.match(readFileSync(inProject(page), 'utf8').replaceAll("'", ''), new RegExp(`^#+ ${anchor.replaceAll('-', ' ')}$`, 'mi'));
}

const demo = await startDemo();
const configuration = yaml.parse(readFileSync(file('prometheus.yml'), 'utf8'));
writeFileSync('prometheus.yml', yaml.stringify({ ...configuration, global: { scrape_interval: '1s', evaluation_interval: '1s' }, rule_files: [file('alerts.yml')] }));
spawn('prometheus', ['--config.file=prometheus.yml', '--storage.tsdb.path=data', '--web.listen-address=127.0.0.1:9090'], { stdio: ['ignore', 'ignore', openSync('prometheus.log', 'a')] });
// The demo's own failure begins later.
raftgate(demo, 'route', 'set', 'broken', '--host', 'api.example.com', '--path', '/search', '--to', '127.0.0.1:1');
raftgate(demo, 'delete', 'route', 'search-api', '--yes');

const hasData = async (query) => {
  const { data } = await api('http://127.0.0.1:9090', `GET /api/v1/query?${new URLSearchParams({ query })}`);
  return data.result.some(({ value }) => value[1] !== 'NaN');
};
for (const { title, targets } of JSON.parse(readFileSync(file('dashboard.json'), 'utf8')).panels) {
  for (const { expr } of targets) {
    await until(`the panel ${title} has data`, () => hasData(expr.replaceAll('$job', 'raftgate').replaceAll('$instance', '.*').replaceAll('$__rate_interval', '10s')));
  }
}
for (const name of ['CertificateExpiring', 'EndpointExcluded', 'RouteFailing']) await until(`the alert ${name}`, () => hasData(`ALERTS{alertname="Raftgate${name}"}`));
promtool(['check', 'metrics'], await (await fetch(`${demo}/metrics`)).text());
process.exit(0);
