# The changes that `demo --traffic` applies, oldest first. A name in braces stands for the address of a
# backend, or for a part of the generated certificate.
- message: Add the shop
  items:
    - {kind: Service, name: catalog, spec: {endpoints: [{address: "{fast-1}"}, {address: "{fast-2}"}]}}
    - {kind: Service, name: checkout-v1, spec: {endpoints: [{address: "{medium-1}"}, {address: "{medium-2}"}]}}
    - {kind: Service, name: media, spec: {endpoints: [{address: "{fast-1}"}]}}
    - {kind: Policy, name: shop-headers, spec: {securityHeaders: {}}}
    - {kind: Service, name: site, spec: {files: {root: site}}}
    - {kind: Route, name: site, spec: {hostnames: [www.example.com], rules: [{backendRefs: [{name: site}]}]}}
    - {kind: Policy, name: cached, spec: {cache: {defaultTtl: 30s}}}
    - {kind: Policy, name: pay-limit, spec: {rateLimit: {requests: 200, per: 1s}}}
    - kind: Route
      name: shop-catalog
      spec:
        hostnames: [shop.example.com]
        policies: [shop-headers]
        rules: [{matches: [{path: {value: /catalog}}], backendRefs: [{name: catalog}]}]
    - kind: Route
      name: media
      spec: {hostnames: ["*.cdn.example.com"], policies: [cached], rules: [{backendRefs: [{name: media}]}]}
- message: Add search
  items:
    - kind: Service
      name: search
      spec: {endpoints: [{address: "{medium-1}"}, {address: "{medium-2}"}, {address: "{closed}"}]}
    - {kind: Service, name: search-index, spec: {endpoints: [{address: "{fast-2}"}]}}
    - {kind: TCPRoute, name: search-index, spec: {listeners: [streams], rules: [{backendRefs: [{name: search-index}]}]}}
    - kind: Policy
      name: needs-query
      spec:
        script:
          source: |
            function envoy_on_request(h)
              if not h:headers():get(":path"):find("[?&]q=") then
                h:respond({[":status"] = "400"}, "a search needs the parameter q\n")
              end
            end
          examples: [{request: {path: /search}, status: 400}, {request: {path: "/search?q=tea"}}]
    - kind: Route
      name: search-api
      spec:
        hostnames: [api.example.com]
        policies: [needs-query]
        rules: [{matches: [{path: {value: /search}}], backendRefs: [{name: search}]}]
- message: Open the API to partners
  items:
    - {kind: Consumer, name: partner, spec: {apiKeys: [{name: main, key: "{key}"}]}}
    - {kind: Policy, name: partner-key, spec: {authentication: {apiKey: {}}, quota: {limit: 1000000, per: Day}}}
    - {kind: Certificate, name: partners, spec: {certificate: "{certificate}", privateKey: "{private-key}"}}
    - kind: Route
      name: partner-api
      spec:
        hostnames: [partners.example.com]
        policies: [partner-key]
        rules: [{matches: [{path: {value: /v2}}], backendRefs: [{name: catalog}]}]
- message: Add checkout
  items:
    - kind: Route
      name: shop-checkout
      spec:
        hostnames: [shop.example.com]
        policies: [shop-headers]
        rules:
          - &read {name: read, matches: [{method: GET, path: {value: /checkout}}], backendRefs: [{name: checkout-v1}]}
          - &pay
            name: pay
            matches: [{method: POST, path: {type: PathTemplate, value: "/checkout/{cart}/pay"}}]
            filters: [{type: Policy, policy: {name: pay-limit}}]
            timeouts: {request: 3s}
            backendRefs: [{name: checkout-v1}]
- message: Send half of payments to v2
  afterSeconds: 25
  items:
    - {kind: Service, name: checkout-v2, spec: {endpoints: [{address: "{medium-3}"}, {address: "{flaky}"}]}}
    - kind: Route
      name: shop-checkout
      spec:
        hostnames: [shop.example.com]
        policies: [shop-headers]
        rules:
          - *read
          - <<: *pay
            timeouts: {request: 1s}
            backendRefs: [{name: checkout-v1, weight: 50}, {name: checkout-v2, weight: 50}]
- message: Move the images to a new domain, with a typing mistake
  afterSeconds: 45
  items:
    - kind: Route
      name: media
      spec: {hostnames: ["*.cdn.exmaple.com"], policies: [cached], rules: [{backendRefs: [{name: media}]}]}
