"""The cases, each with the best settings that we know for every peer."""

import json
from pathlib import Path
from typing import Any

from comparing.common import EVENT, EVENTS_PER_STREAM, ISSUER, Headers, Json
from comparing.loads import (
    Changes,
    Idle,
    Load,
    Logged,
    Messages,
    Requests,
    checks_signature,
    has_no_other_route,
    is_hit,
    looks_at_model,
    needs_credential,
    open_http1,
    open_http2,
    open_websocket,
    runs_script,
)
from comparing.proxies import Envoy, Haproxy, Nginx, Proxy, Raftgate, typed


def cases(token: str, keys: Json) -> dict[str, tuple[Load, list[Proxy]]]:
    """Returns the load and the proxies of each case. The first proxy is the one that is judged."""

    def plain() -> list[Proxy]:
        return [Raftgate(), Nginx(), Haproxy(), Envoy()]

    def files() -> list[Proxy]:
        return [
            Raftgate(service={"files": {"root": "www"}}),
            Nginx(location=f"root {Path.cwd()}/www;"),
            Nginx(" without sendfile", location=f"root {Path.cwd()}/www; sendfile off;"),
        ]

    def caches() -> list[Proxy]:
        return [
            Raftgate(policy={"cache": {}}),
            Nginx(http="proxy_cache_path entries keys_zone=all:1m; proxy_cache all;"),
            Haproxy(
                top="\ncache all\n total-max-size 64\n max-object-size 2000000\n max-age 3600",
                rules="http-request cache-use all\n http-response cache-store all",
            ),
        ]

    unbuffered = "proxy_buffering off; proxy_request_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k; client_body_buffer_size 256k;"
    splice = "option splice-request\n option splice-response"

    def streamed() -> list[Proxy]:
        return [Raftgate(), Nginx(http=unbuffered), Haproxy(), Haproxy(" with splice", rules=splice), Envoy()]

    def streamed_http2() -> list[Proxy]:
        return [Raftgate(), Nginx(http=unbuffered), Haproxy(top="tune.bufsize 65536\n tune.h2.initial-window-size 1048576"), Envoy()]

    def buffered() -> list[Proxy]:
        return [Raftgate(service={"buffering": {}}), Nginx(http="proxy_buffers 8 64k; client_body_buffer_size 64k;")]

    def tcp(*more: Proxy) -> list[Proxy]:
        return [Raftgate(tcp=True, service={"protocol": "tcp"}), Nginx(tcp="proxy_buffer_size 64k;"), Haproxy(tcp=True), *more, Envoy(tcp=True)]

    def websockets() -> list[Proxy]:
        return [Raftgate(), Nginx(connection="upgrade"), Haproxy(), Envoy(manager={"upgrade_configs": [{"upgrade_type": "websocket"}]})]

    def events() -> list[Proxy]:
        return [Raftgate(), Nginx(http="proxy_buffering off;"), Haproxy(rules="option http-no-delay"), Envoy()]

    def event_streams(**more: Any) -> Load:
        return Requests("/events", 128, body=EVENT * EVENTS_PER_STREAM, units=EVENTS_PER_STREAM, **more)

    def mirrors() -> list[Proxy]:
        return [
            Raftgate(rule={"filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "backend"}}}]}),
            Nginx(
                http="client_body_buffer_size 128k;",
                server="location = /copy { internal; proxy_pass http://backend$request_uri; }",
                location="mirror /copy; proxy_pass http://backend;",
            ),
            Envoy(action={"request_mirror_policies": [{"cluster": "backend"}]}),
        ]

    def capacities() -> list[Proxy]:
        return [Raftgate(service={"capacity": {"total": 4}}), Haproxy(server="maxconn 5", rules=splice)]

    def secrets(count: int) -> list[str]:
        return [f"rg_{index:032}" for index in range(count)]

    def key_file(count: int) -> Headers:
        return {"keys": "".join(f"{secret}\n" for secret in secrets(count))}

    keyed: Json = {"authentication": {"apiKey": {}}}
    key = {"x-api-key": secrets(1)[0]}
    needs_key = "http-request deny deny_status 401 unless { req.hdr(x-api-key) -m str -f keys }"

    def api_keys(count: int) -> list[Proxy]:
        known = " ".join(f"{secret} 0;" for secret in secrets(count))
        return [
            Raftgate(policy=keyed, consumers=secrets(count)),
            Haproxy(files=key_file(count), rules=needs_key),
            Nginx(
                http=f"map_hash_max_size 65536; map_hash_bucket_size 512; map $http_x_api_key $unknown {{ default 1; {known} }}",
                server="if ($unknown) { return 401; }",
            ),
        ]

    # Unlike raftgate, HAProxy neither stores its counts nor sends them to the client.
    def quotas(count: int) -> list[Proxy]:
        return [
            Raftgate(policy={**keyed, "quota": {"limit": 10**9}}, consumers=secrets(count)),
            Haproxy(
                files=key_file(count),
                rules=f"{needs_key}\n stick-table type string len 40 size 256k store http_req_cnt\n"
                " http-request track-sc0 req.hdr(x-api-key)\n http-request deny deny_status 429 if { sc_http_req_cnt(0) gt 1000000000 }",
            ),
        ]

    def blocks(count: int) -> list[Proxy]:
        addresses = [f"{11 + index % 100}.{index // 25_600}.{index // 100 % 256}.1" for index in range(count)]
        listed = "\n".join(addresses) + "\n"
        return [
            Raftgate(blocked=listed),
            Haproxy(files={"blocked": listed}, rules="http-request deny if { src -f blocked }"),
            Nginx(http=f"geo $blocked {{ default 0; {' 1; '.join(addresses)} 1; }}", server="if ($blocked) { return 403; }"),
        ]

    close, small, bearer = {"connection": "close"}, Path("www/1k").read_bytes(), {"authorization": f"Bearer {token}"}

    # The same fields, as nginx, HAProxy and Envoy spell them.
    fields = {
        "time": ("$time_iso8601", "%tr", "%START_TIME%"),
        "duration": ("$request_time", "%Ta", "%DURATION%"),
        "requestId": ("$request_id", "%ID", "%REQ(X-REQUEST-ID)%"),
        "client": ("$remote_addr", "%ci", "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"),
        "peer": ("$remote_addr:$remote_port", "%ci:%cp", "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%"),
        "method": ("$request_method", "%HM", "%REQ(:METHOD)%"),
        "host": ("$host", "%[capture.req.hdr(0),json]", "%REQ(:AUTHORITY)%"),
        "path": ("$uri", "%HP", "%REQ(:PATH)%"),
        "protocol": ("$server_protocol", "%HV", "%PROTOCOL%"),
        "userAgent": ("$http_user_agent", "%[capture.req.hdr(1),json]", "%REQ(USER-AGENT)%"),
        "route": ("$server_name", "%f", "%VIRTUAL_CLUSTER_NAME%"),
        "service": ("$proxy_host", "%b", "%UPSTREAM_CLUSTER%"),
        "endpoint": ("$upstream_addr", "%si:%sp", "%UPSTREAM_HOST%"),
        "upstreamDuration": ("$upstream_header_time", "%Tr", "%RESPONSE_DURATION%"),
        "status": ("$status", "%ST", "%RESPONSE_CODE%"),
        "bytes": ("$body_bytes_sent", "%B", "%BYTES_SENT%"),
    }

    def log_format(index: int) -> dict[str, str]:
        return {name: spellings[index] for name, spellings in fields.items()}

    always = {"default_value": {"numerator": 100}}
    expressions = [f"/api/v[0-9]+/resource{number}/[0-9a-f]+(/items)?" for number in range(1000)]
    matching_paths = [f"/api/v2/resource{number * 7 % 1000}/{number:08x}" for number in range(1000)]
    script = """function envoy_on_request(h)
  local tenant = string.match(h:headers():get("x-api-key") or "", "^(%w+)%-")
  if not tenant then h:respond({[":status"] = "403"}, "no tenant") end
  h:headers():add("x-tenant", tenant)
end
function envoy_on_response(h) h:headers():add("x-served-by", "script") end"""
    haproxy_script = """core.register_action("request", {"http-req"}, function(t)
  local tenant = string.match(t.sf:req_fhdr("x-api-key"), "^(%w+)%-")
  if not tenant then return t:done({status = 403, body = "no tenant"}) end
  t.http:req_add_header("x-tenant", tenant)
end)
core.register_action("response", {"http-res"}, function(t) t.http:res_add_header("x-served-by", "script") end)"""

    return {
        "get": (Requests("/1k", 5000), plain()),
        "connection": (Requests("/1k", 1500, headers=close), plain()),
        "handshake": (Requests("/1k", 160, 16, "https", headers=close), plain()),
        "file-4k": (Requests("/4k", 6000), files()),
        "file-4k-tls": (Requests("/4k", 5000, 8, "https"), files()),
        "file-1m": (Requests("/1m", 240, 8), files()),
        "file-1m-tls": (Requests("/1m", 120, 4, "https"), files()),
        "cache-4k": (Requests("/cached/4k", 8000, verify=is_hit), caches()),
        "cache-1m": (Requests("/cached/1m", 240, 8, verify=is_hit), caches()),
        "gzip": (
            Requests("/orders", 800, 16, headers={"accept-encoding": "gzip"}),
            [
                Raftgate(policy={"compression": {}}),
                Haproxy(rules="compression algo gzip\n compression type application/json"),
                Nginx(http="gzip on; gzip_comp_level 1; gzip_types application/json; proxy_buffers 4 32k; proxy_buffer_size 32k;"),
                Envoy(
                    filters=[
                        typed(
                            "filters.http.compressor.v3.Compressor",
                            compressor_library=typed(
                                "compression.gzip.compressor.v3.Gzip", compression_level="BEST_SPEED", window_bits=15, memory_level=8, chunk_size=16384
                            ),
                        )
                    ]
                ),
            ],
        ),
        "download": (Requests("/20m", 8, 4), streamed()),
        "download-http2": (Requests("/20m", 8, 4, "http2"), streamed_http2()),
        "download-buffered": (Requests("/20m", 8, 4), buffered()),
        "upload": (Requests("/upload", 8, 4, upload="20m"), streamed()),
        "upload-http2": (Requests("/upload", 8, 4, "http2", upload="20m"), streamed_http2()),
        "upload-buffered": (Requests("/upload", 8, 4, upload="20m"), buffered()),
        "tcp-bulk": (Requests("/20m", 8, 4), tcp(Haproxy(" with splice", tcp=True, rules=splice))),
        "tcp-small": (Requests("/1k", 5000), tcp()),
        "websocket": (Messages(32, 100), websockets()),
        "events": (event_streams(clients=128), events()),
        "events-http2": (event_streams(clients=8, protocol="http2", streams=16), events()),
        "access-log": (
            Logged("/1k", 4000),
            [
                Raftgate(node='access_log.path = "access.log"'),
                Nginx(http=f"log_format fields escape=json '{json.dumps(log_format(0))}';", server="access_log access.log fields buffer=64k flush=100ms;"),
                Haproxy(
                    rules=f"log stdout format raw local0\n log-format '{json.dumps(log_format(1), separators=(',', ':'))}'\n"
                    " http-request capture req.hdr(host) len 256\n http-request capture req.fhdr(user-agent) len 256"
                ),
                Envoy(manager={"access_log": [typed("access_loggers.file.v3.FileAccessLog", path="access.log", log_format={"json_format": log_format(2)})]}),
            ],
        ),
        "rate-limit": (
            Requests("/1k", 5000, verify=lambda proxy, _, headers: headers["ratelimit"] or not isinstance(proxy, Raftgate)),
            [
                Raftgate(policy={"rateLimit": {"requests": 1000000, "per": "1s"}}),
                Nginx(http="limit_req_zone $binary_remote_addr zone=all:1m rate=1000000r/s; limit_req zone=all burst=1000000 nodelay;"),
                Haproxy(
                    rules="stick-table type ip size 256k expire 10s store http_req_rate(1s)\n http-request track-sc0 src\n"
                    " http-request deny deny_status 429 if { sc_http_req_rate(0) gt 1000000 }"
                ),
                Envoy(
                    filters=[
                        typed(
                            "filters.http.local_ratelimit.v3.LocalRateLimit",
                            stat_prefix="limit",
                            filter_enabled=always,
                            filter_enforced=always,
                            token_bucket={"max_tokens": 1000000, "tokens_per_fill": 1000000, "fill_interval": "1s"},
                        )
                    ]
                ),
            ],
        ),
        "jwt": (
            Requests("/1k", 3000, headers=bearer, verify=checks_signature),
            [
                Raftgate(policy={"authentication": {"jwt": [{"issuer": ISSUER, "audiences": ["orders"], "keys": keys}]}}),
                Haproxy(
                    rules=f"http-request deny deny_status 401 unless {{ http_auth_bearer,jwt_verify(RS256,{Path.cwd()}/public.pem) 1 }}"
                    f" {{ http_auth_bearer,jwt_payload_query($.iss) -m str {ISSUER} }} {{ http_auth_bearer,jwt_payload_query($.aud) -m str orders }}"
                ),
                Envoy(
                    filters=[
                        typed(
                            "filters.http.jwt_authn.v3.JwtAuthentication",
                            rules=[{"match": {"prefix": "/"}, "requires": {"provider_name": "login"}}],
                            providers={
                                "login": {
                                    "issuer": ISSUER,
                                    "audiences": ["orders"],
                                    "forward": True,
                                    "local_jwks": {"inline_string": json.dumps(keys)},
                                    "jwt_cache_config": {},
                                }
                            },
                        )
                    ]
                ),
            ],
        ),
        "external-auth": (
            Requests("/1k", 3000, headers=bearer, verify=needs_credential),
            [
                Raftgate(policy={"externalAuth": {"backendRef": {"name": "auth"}, "http": {"pathOverride": "/auth"}}}),
                Nginx(
                    server="location = /auth { internal; proxy_pass http://auth; proxy_pass_request_body off; }",
                    location="auth_request /auth; proxy_pass http://backend;",
                ),
                Envoy(filters=[typed("filters.http.ext_authz.v3.ExtAuthz", http_service={"server_uri": {"uri": "auth", "cluster": "auth", "timeout": "1s"}})]),
            ],
        ),
        "regex-routes": (
            Requests(matching_paths[0], 2000, 1, "http2", 32, body=small, paths=matching_paths, verify=has_no_other_route),
            [
                Raftgate(routes=[{"matches": [{"path": {"type": "RegularExpression", "value": it}}]} for it in expressions]),
                Nginx(server="\n".join(f'location ~ "^{it}$" {{ proxy_pass http://backend; }}' for it in expressions), location="return 404;"),
                # Its cache of matches is off, because these paths repeat far more often than real ones.
                Haproxy(
                    files={"routes.map": "".join(f"^{it}$ backend\n" for it in expressions)},
                    top="tune.pattern.cache-size 0",
                    rules="http-request deny deny_status 404 unless { path,map_reg(routes.map) -m found }",
                ),
                Envoy(matches=[{"safe_regex": {"regex": it}} for it in expressions]),
            ],
        ),
        "body-match": (
            Requests("/chat", 400, 16, upload="chat", headers={"content-type": "application/json"}, verify=looks_at_model),
            [
                Raftgate(rule={"matches": [{"body": [{"field": "model", "value": "large"}]}]}),
                Haproxy(
                    top="tune.bufsize 131072",
                    rules="option http-buffer-request\n http-request deny deny_status 404 unless { req.body,json_query($.model) -m str large }",
                ),
                Envoy(
                    filters=[
                        typed(
                            "filters.http.json_to_metadata.v3.JsonToMetadata",
                            request_rules={"rules": [{"selectors": [{"key": "model"}], "on_present": {"metadata_namespace": "body", "key": "model"}}]},
                        )
                    ],
                    matches=[
                        {"prefix": "/", "dynamic_metadata": [{"filter": "body", "path": [{"key": "model"}], "value": {"string_match": {"exact": "large"}}}]}
                    ],
                ),
            ],
        ),
        "script": (
            Requests("/tenant", 4000, headers={"x-api-key": "acme-7f3a91c2"}, body=small, verify=runs_script),
            [
                Raftgate(policy={"script": {"source": script}}),
                Haproxy(files={"script.lua": haproxy_script}, top="lua-load script.lua", rules="http-request lua.request\n http-response lua.response"),
                Envoy(filters=[typed("filters.http.lua.v3.Lua", default_source_code={"inline_string": script})]),
            ],
        ),
        "mirror": (Requests("/1k", 3000), mirrors()),
        "mirror-post": (Requests("/orders", 1000, 16, upload="64k"), mirrors()),
        "capacity": (Requests("/1k", 5000), capacities()),
        "capacity-1m": (Requests("/1m", 160, 8), capacities()),
        "api-keys-10": (Requests("/1k", 4000, headers=key, verify=needs_credential), api_keys(10)),
        "api-keys-10000": (Requests("/1k", 4000, headers=key, verify=needs_credential), api_keys(10_000)),
        "quota-10": (Requests("/1k", 4000, headers=key, verify=needs_credential), quotas(10)),
        "quota-10000": (Requests("/1k", 4000, headers=key, verify=needs_credential), quotas(10_000)),
        "blocks-10": (Requests("/1k", 5000), blocks(10)),
        "blocks-100000": (Requests("/1k", 5000), blocks(100_000)),
        "retry-post": (
            Requests("/orders", 1500, 16, upload="64k"),
            [
                Raftgate(rule={"retry": {"attempts": 2, "codes": [503]}}),
                Nginx(http="client_body_buffer_size 128k; proxy_next_upstream error http_503 non_idempotent; proxy_next_upstream_tries 3;"),
                Haproxy(top="tune.bufsize 131072", rules="option http-buffer-request\n retries 2\n retry-on conn-failure empty-response 503"),
                Envoy(action={"retry_policy": {"retry_on": "5xx", "num_retries": 2}}),
            ],
        ),
        # The load shares its core with a worker, so the reference runs on both cores too.
        "two-workers": (Requests("/1k", 8000, 64), [Raftgate(cores="0,1", workers=2), Raftgate(" with one worker", cores="0,1")]),
        # Envoy is left out, because it needs several times as much as the others.
        "idle-http1": (Idle(open_http1), plain()[:3]),
        "idle-http2": (Idle(open_http2), [Raftgate(), Nginx(listen="http2"), Haproxy()]),
        "idle-http2-tls": (Idle(open_http2, 1000, tls=True), plain()[:3]),
        "idle-websocket": (Idle(open_websocket), websockets()[:3]),
        # Of the peers, only HAProxy's map changes without a reload or a control plane. Unlike raftgate, it stores nothing on disk.
        "p99-changes": (
            Changes(),
            [
                Raftgate(routes=[{"matches": [{"path": {"value": f"/api/service-{number}"}}]} for number in range(10000)]),
                Haproxy(
                    files={"routes.map": "".join(f"/api/service-{number}/ backend\n" for number in range(10000))},
                    rules="http-request deny deny_status 404 unless { path,map_beg(routes.map) -m found }",
                ),
            ],
        ),
    }
