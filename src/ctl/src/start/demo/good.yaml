kind: Route
name: shop-catalog
spec:
  hostnames: [shop.example.com]
  policies: [shop-headers]
  rules:
    - matches: [{path: {value: /catalog}}]
      timeouts: {request: 2s}
      backendRefs: [{name: catalog}]
