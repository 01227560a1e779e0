# The values from which configurations are generated. Each key is a kind and the path of a declared
# object or choice. Each of its fields needs a list of examples, `generated` if the generator or another
# key builds it, or an excuse. Every guard must refuse the stranger, who has no key and is at 192.0.2.1.
Policy:
  enabled: [true, true, false]
  listeners: [["*"]]
  appliesTo: generated
  addresses: [{allow: [10.0.0.0/8]}, {deny: [192.0.2.0/24]}, {allow: [10.0.0.0/16]}]
  respond: [{statusCode: 429}, {statusCode: 429, exemptAddresses: [10.0.0.0/8]}, {statusCode: 202}]
  quota: [{}]
  rateLimit: [{requests: 1000000, per: 1s}]
  concurrency: "skipped: like a rate limit, it is no guard"
  priority: "skipped: it changes only the order of a queue"
  authentication: generated
  externalAuth: [{backendRef: {name: auth}, timeout: 30s}]
  access: [{allow: [{consumers: [ada]}]}, {allow: [{consumers: [bob]}]}, {allow: [{groups: [staff], methods: [GET]}]}]
  limits: [{maxRequestBody: 2}, {maxRequestBody: 5}]
  script:
  - source: function envoy_on_request(h) if h:headers():get("referer") == "stranger" then h:respond({[":status"] = "403"}, "") end end
  cache: generated
  cors: [{allowOrigins: ["*"]}]
  securityHeaders: [{}]
  compression: [{}]
  telemetry: "skipped: it changes only logs and traces"
  errorPages: "excused: it changes only the body of an error"
  requestHeaderModifier: [{remove: [X-API-Key]}, {set: [{name: X-Set, value: a}]}]
  responseHeaderModifier: [{set: [{name: X-Set, value: a}]}]
  intended: &intent "skipped: it changes no request, and the crate `checks` covers its findings"
  offeredTo: "excused: only the Kubernetes controller reads it"
  managedBy: &managed "excused: the property test of the crate `kubernetes` covers it"
Policy.appliesTo:
  hostnames: [[a.example], ["*.example"], [b.example]]
  paths: [[/a], [/a, /b/a], [/b]]
  exceptPaths: [[/a/b], [/b/b]]
Policy.authentication:
  apiKey: [{}, {forward: true}, {headers: [Authorization, X-API-Key]}]
  basic: [{}]
  jwt: &provider "excused: it needs a provider, and is the same step as `apiKey`"
  consumerJwt: &tokens "skipped: it is the same step as `apiKey`"
  introspection: *tokens
  oidc: *provider
  resourceMetadata: *provider
  allowedHosts: *provider
  certificate: [{}]
  anonymous: [false, false, true]
  exemptAddresses: [[10.0.0.0/8]]
  exemptPreflights: [false]
Policy.cache:
  defaultTtl: [0s]
  maxObjectSize: [1KiB]
  staleWhileRevalidate: [1m]
  staleIfError: [1m]
  perCaller: [true]
  cookies: [{only: []}]
  query: [{only: [page]}, {ignore: [q], sort: true}]
  unkeyedHeaders: "skipped: it shares responses on the user's word"
  ignoreHeaders: [[X-Set], [X-A]]
  key: [{headers: [X-API-Key]}, {headers: [X-API-Key], cookies: [c]}]
  ttlByStatus: [{"200": 1h}]
  forceTtl: [1h]
  useCdnCacheControl: [true]
Route:
  hostnames: [[a.example], ["*.example"], [a.example, b.example], [b.example]]
  listeners: [[default]]
  policies: &policies [[p0], [p1], [p2], [p0, p2]]
  rules: generated
  managedBy: *managed
Route.rules:
  name: [one]
  matches: generated
  filters: generated
  backendRefs:
  - [{name: s0}]
  - [{name: s0}]
  - [{name: s1}]
  - [{name: files}]
  - [{name: s0}, {name: s1}]
  - [{name: s1, filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /a}}}]}]
  timeouts: [{request: 1m}]
  retry: [{attempts: 1}]
  limits: [{maxRequestBody: 2}]
  sessionPersistence: "excused: it only replaces the weighted choice, which is an input"
  preservePath: [true]
  literalPath: [true]
  notFound: [true]
  bypasses: *intent
Route.rules.matches:
  path: generated
  method: [GET, POST]
  methods: &later "skipped: `add_conditions` draws it"
  addresses: *later
  body: *later
  headers: [[{name: X-A, value: "1"}], [{type: RegularExpression, name: X-A, value: "[0-9]"}]]
  queryParams: [[{name: q, value: "1"}]]
Route.rules.matches.path.type:
  Exact: [{value: /a}, {value: /a/b}, {value: /b/}]
  PathPrefix: [{value: /}, {value: /a}, {value: /a}, {value: /a/b}, {value: /b}]
  PathTemplate: [{value: "/a/{x}"}, {value: "/{x}/b"}, {value: "/a/{*x}"}]
  RegularExpression: [{value: "/[ab]/b"}, {value: "/a.*"}, {value: "/.*/[ac]"}]
Route.rules.filters.type:
  RequestHeaderModifier: [{requestHeaderModifier: {set: [{name: X-API-Key, value: backend}]}}]
  ResponseHeaderModifier: [{responseHeaderModifier: {remove: [X-Set]}}]
  RequestRedirect: [{requestRedirect: {hostname: one.example}}, {requestRedirect: {hostname: two.example}}]
  URLRewrite:
  - {urlRewrite: {hostname: a.example}}
  - {urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}
  - {urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /a}}}
  CORS: [{cors: {allowOrigins: ["*"]}}]
  RequestMirror: [{requestMirror: {backendRef: {name: auth}}}]
  Policy: [{policy: {name: p0}}, {policy: {name: p1}}, {policy: {name: p0, enabled: false}}, {policy: {name: gone}}]
  QueryModifier: [{queryModifier: {set: [{name: status, value: published}]}}]
GRPCRoute:
  hostnames: [[a.example]]
  listeners: [[default]]
  policies: *policies
  rules:
  - [{backendRefs: [{name: s0}]}]
  - [{matches: [{method: {service: shop.Cart}}], backendRefs: [{name: s0}]}]
  managedBy: *managed
Service.files:
  root: [www]
  path: "excused: it only moves the root"
  index: [index.html]
  extensions: [[.html]]
  fallback: [{service: s0}, {service: s1}]
