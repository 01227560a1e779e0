# `/app` is redirected to the path `/app/`, before its guards, unless it is a path too.
- Ingress app: {paths: [Prefix /app/ a, Exact /docs/ a, Prefix /api/ a, Exact /api b], whitelist-source-range: 192.0.2.0/24}
- /app?q => 301 http://shop.test/app/?q
- /docs => 301 http://shop.test/docs/
- /app/x => [addresses] a /app/x
- /api => [addresses] b /api
---
# `app-root` covers the host.
- Ingress home: {paths: [Exact / a]}
- Ingress app: {paths: [Prefix /app b], app-root: /app}
- /?q => 302 http://shop.test/app
---
# The redirect to HTTPS drops a slash at the end. That of the root stays, because both URLs are the same.
- Ingress docs: {paths: [Prefix / a], force-ssl-redirect: true}
- Ingress kept: {paths: [Prefix /kept a], force-ssl-redirect: true, preserve-trailing-slash: true}
- Ingress moved: {paths: [Prefix /moved a], force-ssl-redirect: true, temporal-redirect: "https://new.test/later"}
- /docs/ => 308 https://shop.test/docs
- / => 308 https://shop.test/
- /kept/ => 308 https://shop.test/kept/
- https://shop.test/docs/ => a /docs/
# Other redirects come first, and drop the query.
- /moved?q => 302 https://new.test/later
---
- Ingress variables: {paths: [Specific /old/(.*) a], use-regex: true, permanent-redirect: "$scheme://new.$host/$1$is_args$args#top", permanent-redirect-code: 308}
- /old/a/b?q => 308 http://new.shop.test/a/b?q#top
---
# A URL as the target of a rewrite is a redirect. We differ on purpose: a group cannot change its host.
- Ingress one: {paths: [Specific /one/(.*) a], rewrite-target: "https://new.test/$1"}
- Ingress two: {paths: [Specific /two(.*) a], rewrite-target: "https://new.test$1?"}
- Ingress three: {paths: [Prefix /three a], rewrite-target: "https://new.test/?a=b"}
- /one/x?q => 302 https://new.test/x?q
- /two/x?q => 302 https://new.test/x
- /two.evil.test => 302 https://new.test/.evil.test
- /three?q => 302 https://new.test/?a=b&q
---
- Ingress bare: {paths: [Prefix / a], from-to-www-redirect: true}
- Ingress www: {host: www.other.test, paths: [Prefix / a], from-to-www-redirect: true}
- http://www.shop.test/a?q => 308 http://shop.test/a?q
- https://other.test/a => 308 https://www.other.test/a
- Ingress own: {host: www.shop.test, paths: [Prefix / b]}
- http://www.shop.test/a => b /a
- settings: {hostnames: [www.other.test]}
- https://other.test/a => no route
- event www => other.test is not served
