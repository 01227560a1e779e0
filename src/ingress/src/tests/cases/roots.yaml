# The root has the guards of the oldest Ingress, and a younger defaultBackend or a wildcard host gets nothing.
- Ingress admin: {paths: [Prefix /admin a], whitelist-source-range: 192.0.2.0/24}
- /other => [addresses] 404
- Ingress shop: {paths: [Prefix /shop b], default: fallback}
- Ingress wildcard: {host: "*.test", paths: [Prefix / c]}
- Ingress hostless: {host: "", paths: [Prefix / d]}
- /other => [addresses] 404
- /shop => b /shop
- http://any.test/other => c /other
- http://a.b.test/other => d /other
---
- Ingress admin: {paths: [Prefix /admin a]}
- Ingress shop: {paths: [Prefix /shop b], default: fallback}
- /other => 404
---
# An Ingress without paths has the root too, until a rule lists it.
- Ingress guard: {whitelist-source-range: 192.0.2.0/24}
- Ingress shop: {paths: [Prefix /shop b], default: fallback}
- /other => [addresses] 404
- Ingress root: {paths: [Prefix / c]}
- /other => c /other
---
- Ingress moved: {permanent-redirect: "https://new.test$request_uri"}
- /a?b => 301 https://new.test/a?b
---
# Next to an expression, the root comes before an exact `/`.
- Ingress admin: {paths: [Prefix /admin a], use-regex: true, whitelist-source-range: 192.0.2.0/24}
- Ingress home: {paths: [Exact / b]}
- / => [addresses] 404
- /other => [addresses] 404
---
# Within one second, the greater name counts as older.
- Ingress a: {second: 0, paths: [Prefix /shop a], default: fallback}
- Ingress b: {second: 0, paths: [Prefix /admin b], default: fallback, whitelist-source-range: 192.0.2.0/24}
- /other => [addresses] fallback /other
---
- Ingress a: {paths: [Prefix /shop a], default: fallback}
- Ingress b: {paths: [Prefix /admin b], default: fallback, whitelist-source-range: 192.0.2.0/24}
- /other => fallback /other
---
# A rewrite also applies to the root.
- Ingress a: {paths: [Prefix /shop a], default: fallback, rewrite-target: /index}
- /other => fallback /index
---
# An alias has the paths and guards of the whole host, unless it is a host itself.
- Ingress root: {paths: [Prefix / a], server-alias: "www.shop.test, own.test"}
- Ingress admin: {paths: [Prefix /admin b], whitelist-source-range: 192.0.2.0/24}
- Ingress own: {host: own.test, paths: [Prefix /own c]}
- http://www.shop.test/admin => [addresses] b /admin
- http://own.test/admin => 404
- Ingress snippet: {paths: [Prefix /x b], server-snippet: deny all;}
- http://www.shop.test/ => 500
---
# A canary never has the root, even if it is the oldest.
- Ingress canary: {paths: [Prefix /a b], canary: true}
- Ingress main: {paths: [Prefix /a a], default: fallback}
- /other => fallback /other
---
# Without a root, an exact `/` is served next to expressions.
- Ingress app: {host: "", paths: [Exact / a, Prefix /b b], use-regex: true}
- http://any.test/ => a /
---
# An Ingress that has no path of its own plans no policy.
- Ingress old: {paths: [Prefix / a]}
- Ingress new: {paths: [Prefix / b], denylist-source-range: 192.0.2.1}
- resources Policy == none
