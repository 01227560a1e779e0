# The settings of rules and policies that replace nginx's directives.
LISTENER_KEYS="stream_idle_timeout = '1s'
[[listener]]
name = 'strict'
address = '127.0.1.1:8082'
escaped_slashes = 'refuse'" start_gateway
start_echo
put Service other '{endpoints: ["127.0.0.1:9002"]}'
# Usage: rule NAME FIELDS [SERVICE]. Adds a route for the prefix /NAME.
rule() { put Route "$1" "{rules: [{matches: [{path: /$1}], backendRefs: [${3:-echo}], ${2:-}}]}"; }

rule plain
rule idle 'timeouts: {idle: 4s}'
rule long 'timeouts: {request: 4s}'
is 504 status /plain -H 'Wait: 2'
is 200 status /long -H 'Wait: 2'
is $'200\n504' curl -s -w '%{http_code}\n' -o /dev/null -o /dev/null -H 'Wait: 2' "$GATEWAY/idle" "$GATEWAY/plain"
is 200 status /idle -H 'Wait: 2' --http2-prior-knowledge
tunnel() { exec 3<> /dev/tcp/127.0.1.1/8081; printf 'GET %s HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\nWait: 2\r\n\r\n' "$1" >&3; tail -n 1 <&3 | tr -d '\r'; }
is late tunnel /idle
is '' tunnel /plain

put Policy login '{authentication: {basic: {}}}'
to() { echo "{matches: [{path: $1}], backendRefs: [$2], filters: [${3:-}]}"; }
put Route git "{rules: [$(to /git echo), $(to /git/same/x echo), $(to /git/other/x other), $(to /git/guarded/x echo '{type: Policy, policy: {name: login}}')]}"
put Route foreign "{rules: [$(to /git/foreign/x echo)]}"
is /git/a%2Fb header Seen-Target /git/a%2Fb
is 200 status /git/same%2Fx
for path in other%2Fx guarded%2Fx foreign%2Fx %2Fforeign/x; do prints 'another route, service or guard; escaped_slashes' get /git/$path; done
prints 'dot segment' get /git/..%2Fplain
prints backslash get /git/a%5Cb
GATEWAY=http://127.0.1.1:8082 prints 'escaped_slashes = refuse' get /git/a%2Fb
prints 'another route' raftgate explain "$GATEWAY/git/other%2Fx"

rule exact 'preservePath: true'
is '/exact/%41%2f%c3//{x}?%41' header Seen-Target '/exact/%41%2f%c3//{x}?%41'
for path in /exact/a/../b /exact/%2e/b /plain/../exact '/exact/..;/a'; do is 400 status "$path"; done
prints 'cannot be combined' rule exact 'preservePath: true, filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /a}}}]'

mirror='{type: RequestMirror, requestMirror: {backendRef: other}}'
rule query "filters: [$mirror, {type: QueryModifier, queryModifier: {set: [{name: room, template: '{query:r}'}], add: [{name: a, value: 'x&y'}], remove: [key]}}, $mirror]"
is '/query?z=%7e&room=a%20b&r=a+b&a=x%26y' header Seen-Target '/query?z=%7e&room=1&key=2&r=a+b&room=3'
within 5 grep -F '9002 /query?z=%7e&room=1&key=2' echo.log
within 5 grep -F '9002 /query?z=%7e&room=a%20b' echo.log

rule edit "filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {cookies: {secure: true, sameSite: Lax, domain: ''}, location: [{from: 'http://', to: 'https://'}]}}]"
is $'a=1; Path=/; Secure; SameSite=Lax\nb=Secure; Secure; SameSite=Lax' header Set-Cookie /edit -H 'Send: Set-Cookie: a=1; secure; Path=/; Domain=inner; samesite=None;' -H 'Send: Set-Cookie: b=Secure'
is https://a/http://b header Location /edit -H 'Send: Location: http://a/http://b'

rule sub 'filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /in}, restorePrefix: true}}]'
is "5; URL='/sub/a'" header Refresh /sub/ -H "Send: Refresh: 5; URL='/in/a'"
is '</sub/a>; title="</in/b>", <https://else/in>, </sub>' header Link /sub/ -H 'Send: Link: </in/a>; title="</in/b>", <https://else/in>, </in>'
is "$GATEWAY/in/b" header Seen-Destination /sub/a -X MOVE -H "Destination: $GATEWAY/sub/b"
for outside in /else /sub/../else /sub/..%2Felse http://else/sub/b; do is 502 status /sub/a -X MOVE -H "Destination: $outside"; done

put Service hosted '{endpoints: ["127.0.0.1:9001", "127.0.0.1:9002"], hostHeader: Endpoint}'
rule hosted '' hosted
is $'127.0.0.1:9001\n127.0.0.1:9002' sort <(curl -s -w '%header{seen-host}\n' "$GATEWAY/hosted" "$GATEWAY/hosted")
rule hosted 'filters: [{type: URLRewrite, urlRewrite: {hostname: named}}]' hosted
is named header Seen-Host /hosted

put Policy all "{listeners: ['*'], requestHeaderModifier: {set: [{name: X-A, value: policy}, {name: X-B, template: '{host}'}]}, responseHeaderModifier: {set: [{name: X-C, value: c}], cookies: {secure: true}}}"
put Policy key '{requestHeaderModifier: {set: [{name: X-Key, value: credential}]}}'
put Service keyed '{endpoints: ["127.0.0.1:9001"], policies: [key]}'
rule headers "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-A, value: rule}]}}, $mirror]" keyed
for pair in Seen-X-A=rule Seen-X-B=127.0.1.1 Seen-X-Key=credential X-C=c 'Set-Cookie=a=1; Secure'; do is "${pair#*=}" header "${pair%%=*}" /headers -H 'Send: Set-Cookie: a=1'; done
within 5 grep '9002 /headers None' echo.log
put Route moved '{rules: [{matches: [{path: /moved}], filters: [{type: RequestRedirect, requestRedirect: {hostname: else}}]}]}'
is c header X-C /moved

# A header that names the caller on one route cannot be forged on another.
put Policy caller "{requestHeaderModifier: {set: [{name: X-User, template: '{consumer}'}]}}"
rule named 'filters: [{type: Policy, policy: {name: caller}}]'
is '' header Seen-X-User /plain -H 'X-User: admin'
