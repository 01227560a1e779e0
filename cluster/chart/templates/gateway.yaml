{{- if include "raftgate.controller" . -}}
{{- $name := include "raftgate.name" . -}}
{{- $class := include "raftgate.className" . -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: {{ $name }}.{{ .Release.Namespace -}} }
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: ["", discovery.k8s.io], apiVersions: ["*"], resources: [services, endpointslices], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  - name: voters
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}'
  validations:
  - expression: >-
      (object == null || has(object.metadata.labels) && 'raftgate.internal/cluster' in object.metadata.labels) &&
      (oldObject == null || has(oldObject.metadata.labels) && 'raftgate.internal/cluster' in oldObject.metadata.labels)
    message: raftgate may write only objects with the label raftgate.internal/cluster
  - expression: >-
      object == null || object.kind != 'EndpointSlice' || object.metadata.labels['kubernetes.io/service-name'].endsWith('-raftgate')
    message: raftgate may write endpoints only for the Services of Gateways
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: {{ $name }}.{{ .Release.Namespace -}} }
spec:
  policyName: {{ $name }}.{{ .Release.Namespace }}
  validationActions: [Deny]
{{- if include "raftgate.createsClass" . }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: {{ quote $class -}} }
spec: {controllerName: raftgate.internal/{{ $class -}} }
{{- end }}
{{- end }}
