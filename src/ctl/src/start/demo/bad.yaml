kind: Service
name: catalog
spec:
  endpoints: [{address: "{broken}"}]
