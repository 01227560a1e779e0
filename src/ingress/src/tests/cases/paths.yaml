# Among expressions of equal length, the greater text wins.
- Ingress app: {paths: [Specific /(.*) a], rewrite-target: /$1}
- Ingress logs: {paths: [Prefix /logs a], whitelist-source-range: 192.0.2.0/24}
- /logs => [addresses] a /logs
- /LOGS/x => [addresses] a /LOGS/x
- /other/x => a /other/x
---
# The longer path wins, although escapes or a case make the other expression longer.
- Ingress all: {paths: ["Specific /a|/b a", Specific /abcde b, Specific /abcdE c], use-regex: true}
- /abcde => b /abcde
- /abcd => a /abcd
---
# Next to an expression, `Exact` has no end either. A prefix with an exact twin needs its slash.
- Ingress regex: {paths: [Specific /x.y a], use-regex: true}
- Ingress plain: {paths: [Prefix /api b, Exact /api c, Exact /one d]}
- /api/x => b /api/x
- /apix => c /apix
- /one/two => d /one/two
---
# ImplementationSpecific means Prefix, so an open path exposes nothing next to it.
- Ingress root: {paths: [Prefix / a], auth-url: "http://login.auth.svc/check"}
- Ingress public: {paths: [Specific /public a]}
- /public/x => a /public/x
- /public-admin => [login] a /public-admin
---
# We differ on purpose: a guarded path keeps the string prefix of 0.3.0, so that an upgrade opens nothing.
- Ingress root: {paths: [Prefix / a, Prefix /admin-ui c]}
- Ingress admin: {paths: [Specific /admin b], whitelist-source-range: 192.0.2.0/24}
- /admin.php => [addresses] b /admin.php
- /admin-ui/x => c /admin-ui/x
- /admin-uix => [addresses] b /admin-uix
- settings: {keepGuardedPrefixes: false}
- /admin.php => a /admin.php
- /admin/x => [addresses] b /admin/x
---
# That prefix also has the guards that ingress-nginx would apply, and is refused with them.
- Ingress root: {paths: [Prefix / a], auth-url: "http://login.auth.svc/check"}
- Ingress admin: {paths: [Specific /admin b, Specific /old/x b], whitelist-source-range: 192.0.2.0/24}
- Ingress old: {paths: [Prefix /old a], configuration-snippet: deny all;}
- /admin.php => [addresses login] b /admin.php
- /admin/x => [addresses] b /admin/x
- /old/xy => 500
---
# The older of two equal paths wins, and the younger keeps its string prefix.
- Ingress open: {paths: [Prefix /admin a]}
- Ingress admin: {paths: [Specific /admin b], whitelist-source-range: 192.0.2.0/24}
- /admin => a /admin
- /admin.php => [addresses] b /admin.php
- event admin => Refused shop.test/admin is not served
---
# `/admin/` leaves only the path itself to `/admin`.
- Ingress open: {paths: [Prefix /admin/ a]}
- Ingress admin: {paths: [Prefix /admin b], whitelist-source-range: 192.0.2.0/24}
- /admin => [addresses] b /admin
- /admin/x => a /admin/x
---
# Other spellings are served if they lead to another Service.
- Ingress root: {paths: [Prefix / a]}
- Ingress api: {paths: [Specific /api/.* b], use-regex: true, whitelist-source-range: 192.0.2.0/24}
- /api => a /api
- /api/x => [addresses] b /api/x
# nginx merges slashes and decodes escapes, so it guards these.
- http://shop.test//api/x => 400
- /api%2Fx => 400
---
- Ingress root: {paths: [Prefix / a]}
- Ingress admin: {paths: [Prefix /admin b], whitelist-source-range: 192.0.2.0/24}
- /Admin => a /Admin
# We differ on purpose: the Service may ignore the case, on any of its ports.
- Ingress logs: {paths: [Prefix /logs a:81], whitelist-source-range: 192.0.2.0/24}
- /Logs => 400
- /logs;x => 400
# A refused Ingress has no known backend.
- Ingress refused: {paths: [Prefix /secret c], configuration-snippet: deny all;}
- /secret => 500
- http://shop.test//secret => 400
---
# We differ on purpose: `//` and `%2F` are not separators, and a rewrite keeps escapes, because backends tell them apart.
- Ingress api: {paths: [Prefix /api a]}
- http://shop.test//api/x => 404
- /api%2Fx => 404
- Ingress rewritten: {host: other.test, paths: [Specific /api/(.*) a], rewrite-target: /$1}
- http://other.test/api/a%2Bb => a /a%2Bb
---
# An expression that is not understood keeps its guard. An open one stops no other path.
- Ingress root: {paths: [Prefix / a]}
- Ingress open: {paths: ["Specific /(?!api).* b"], use-regex: true}
- /x => a /x
- event open => look-around
- Ingress admin: {paths: ["Specific /admin/(?!health) b"], use-regex: true, whitelist-source-range: 192.0.2.0/24}
- /Admin/x => 500
- /x => a /x
---
# The text of an annotation stays literal.
- Ingress app: {paths: [Specific /a/(.*) a], rewrite-target: "/{1}/$1$2", x-forwarded-prefix: "/{header:cookie}"}
- /a/b => a /%7B1%7D/b
- has => {name:X-Forwarded-Prefix,value:/{header:cookie}}
---
# We differ on purpose: a guarded Prefix won against an equal ImplementationSpecific path in 0.3.0, and keeps its guard.
- Ingress open: {paths: [Specific /admin a], limit-rps: 5}
- Ingress admin: {paths: [Prefix /admin b], whitelist-source-range: 192.0.2.0/24}
- /admin/x => [addresses limit-rps] b /admin/x
- event admin => Differs shop.test/admin is served only because it is guarded
- settings: {keepGuardedPrefixes: false}
- /admin/x => [limit-rps] a /admin/x
---
# Without expressions, `Exact` has an end, and a prefix has whole elements.
- Ingress app: {paths: [Exact /a a, Prefix /b b, Prefix /c/ c, Exact /d/ d, Prefix /d e, "Prefix /é f"]}
- /a => a /a
- /a/x => 404
- /a/ => 404
- /b/x => b /b/x
- /bx => 404
- /c => 301 http://shop.test/c/
- /d => e /d
- /d/ => d /d/
- /d/x => e /d/x
- /%C3%A9 => f /%C3%A9
---
# A prefix that is itself an expression is not split, and a rewrite without a query adds none.
- Ingress regex: {paths: [Prefix /api a], rewrite-target: /new}
- Ingress exact: {paths: [Exact /api b]}
- /apix => a /new
- lacks => QueryModifier
