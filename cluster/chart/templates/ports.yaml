{{- /*
A client-side patch merges a Service's ports by their numbers alone, so adding or removing UDP 443 removes TCP 443.
This file refuses such a change.
*/}}
{{- $name := include "raftgate.name" . }}
{{- $services := compact (list (include "raftgate.serving" .) (ternary (print $name "-ingress") "" .Values.ingress.enabled)) }}
{{- $changing := list }}
{{- range $services }}
{{- with lookup "v1" "Service" $.Release.Namespace . }}
{{- if eq (contains `"name":"http3"` (toJson .spec.ports)) (not $.Values.http3) }}
{{- $changing = append $changing .metadata.name }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $changing (hasPrefix "v3" .Capabilities.HelmVersion.Version) }}
{{- fail (printf "Helm 3 would remove TCP port 443 when http3 changes; use Helm 4 with --server-side=true, or accept new addresses and first run `kubectl -n %s delete service %s`" .Release.Namespace (join " " $changing)) }}
{{- else if $changing }}
{{- /* A template cannot see --server-side=false, but only a server-side apply can write one hook twice. Helm's error shows the name. */}}
{{- range until 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}.to-change-http3.run-helm-with--server-side-true
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: "hook-succeeded,hook-failed"}
{{- end }}
{{- end }}
{{- /* A rollback and kubectl run no template. Without the controller, the installer may have no right to this kind. */}}
{{- if include "raftgate.controller" . }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: {{ $name }}-ports.{{ .Release.Namespace -}} }
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace -}} }}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [UPDATE], resourceNames: {{ toJson $services -}} }
  validations:
  - expression: >-
      object.spec.ports.exists(port, port.port == 443 && port.protocol == 'TCP') || !oldObject.spec.ports.exists(port, port.port == 443 && port.protocol == 'TCP') ||
      !(object.spec.ports + oldObject.spec.ports).exists(port, port.protocol == 'UDP')
    message: this client-side patch would remove TCP port 443; use --server-side=true, with Helm 4 or kubectl
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: {{ $name }}-ports.{{ .Release.Namespace -}} }
spec:
  policyName: {{ $name }}-ports.{{ .Release.Namespace }}
  validationActions: [Deny]
{{- end }}
