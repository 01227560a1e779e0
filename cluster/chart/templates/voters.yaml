{{- define "raftgate.voterFile" -}}
{{- $name := include "raftgate.name" . -}}
data_dir = "/var/lib/raftgate/data"
shutdown_delay = {{ quote .Values.shutdownDelay }}
workers = {{ .Values.voters.workers }}

[cluster]
name = "{{ $name }}"
peer_address = "[::]:7081"
{{- range list 1 2 3 }}
initial_members.{{ . }} = "{{ $name }}-{{ . }}.{{ $name }}-peers:7081"
{{- end }}
tls.ca = "/etc/raftgate/ca.pem"

[admin]
address = "[::]:9081"
tls.client_ca = "/etc/raftgate/ca.pem"
{{- if .Values.discovery.enabled }}

[kubernetes.k8s]
in_cluster = true
discovery = "/etc/raftgate/discovery.yaml"
{{- end }}

{{ include "raftgate.tables" . }}
{{- end -}}

{{- define "raftgate.voterVariables" -}}
- name: RAFTGATE_NODE_ID
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
- {name: RAFTGATE_CLUSTER__TLS__CERT, value: /etc/raftgate/node$(RAFTGATE_NODE_ID).pem}
- {name: RAFTGATE_CLUSTER__TLS__KEY, value: /etc/raftgate/node$(RAFTGATE_NODE_ID)-key.pem}
- {name: RAFTGATE_ADMIN__TLS__CERT, value: /etc/raftgate/node$(RAFTGATE_NODE_ID).pem}
- {name: RAFTGATE_ADMIN__TLS__KEY, value: /etc/raftgate/node$(RAFTGATE_NODE_ID)-key.pem}
{{- end -}}

{{- $name := include "raftgate.name" . -}}
{{- $file := include "raftgate.voterFile" . -}}
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name -}} }
data:
  node.toml: |
    {{- nindent 4 $file }}
  {{- if .Values.discovery.enabled }}
  {{- $spec := omit .Values.discovery "enabled" (empty .Values.discovery.ignoreFields | ternary "ignoreFields" "") }}
  {{- if .Values.gateway.enabled }}
  {{- $gateway := omit .Values.gateway "enabled" "className" "createClass" (empty .Values.gateway.loadBalancerClass | ternary "loadBalancerClass" "") }}
  {{- if and $gateway.loadBalancerClass (ne $gateway.serviceType "LoadBalancer") }}
  {{- fail "gateway.loadBalancerClass needs gateway.serviceType=LoadBalancer" }}
  {{- end }}
  {{- $_ := set $gateway "controllerName" (print "raftgate.internal/" (include "raftgate.className" .)) }}
  {{- $_ := set $gateway "pods" (print .Release.Namespace "/" (include "raftgate.serving" .)) }}
  {{- $_ := set $spec "gateway" $gateway }}
  {{- end }}
  {{- if .Values.ingress.enabled }}
  {{- $own := dict "class" (.Values.ingress.className | default $name) "service" (print .Release.Namespace "/" $name "-ingress") "httpPort" 8080 "httpsPort" 8443 }}
  {{- with .Values.ingress.defaultCertificate }}
  {{- $_ := set $own "defaultCertificate" . }}
  {{- end }}
  {{- $_ := set $spec "ingress" (merge $own (omit .Values.ingress "enabled" "className" "service" "defaultCertificate" "sslPassthrough" "keepGuardedPrefixes")) }}
  {{- range $field, $isSet := pick .Values.ingress "sslPassthrough" "keepGuardedPrefixes" }}
  {{- if not $isSet }}
  {{- $_ := set $spec.ingress $field false }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- range $name, $controller := .Values.http3 | default false | ternary (pick $spec "gateway" "ingress") dict }}
  {{- if $controller.proxyProtocol }}
  {{- fail (print "http3 cannot be combined with " $name ".proxyProtocol, which QUIC does not support") }}
  {{- end }}
  {{- $_ := set $controller "http3" true }}
  {{- end }}
  {{- if (.Values.policies).enabled }}
  {{- $_ := set $spec "policies" (dict "grants" (.Values.policies.grants | default list)) }}
  {{- end }}
  discovery.yaml: |
    {{- toYaml $spec | nindent 4 }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-peers}
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ $name -}} }
  ports:
  - {name: peer, port: 7081}
  - {name: admin, port: 9081}
{{- if not .Values.proxies.enabled }}
---
{{ include "raftgate.service" (dict "top" . "name" $name "values" .Values.service "ports" (list "http" "https") "udp" 8441) }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name -}} }
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: {{ $name -}} }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name -}} }
spec:
  # These are the initial members. More nodes have to join: docs/operate/members.md.
  replicas: 3
  ordinals: {start: 1}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  # The readiness probe waits for the leader. The other voter's DNS may keep the old address for 30 s more.
  minReadySeconds: {{ .Values.voters.minReadySeconds }}
  selector: {matchLabels: {app.kubernetes.io/name: {{ $name -}} }}
  template:
    {{- include "raftgate.node" (dict "top" . "name" $name "values" .Values.voters "file" $file "secret" (print $name "-certs") "probe" "/readyz/voter" "env" (include "raftgate.voterVariables" .)) | nindent 4 }}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .Values.voters.storage -}} }}
      {{- with .Values.voters.storageClassName }}
      storageClassName: {{ quote . }}
      {{- end }}
