{{/* The release's name, with which all other names start. */}}
{{- define "raftgate.name" -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,34}[a-z0-9])?$" .Release.Name) -}}
{{- fail "the release's name must start with a letter, and have at most 36 letters, digits and hyphens" -}}
{{- end -}}
{{- .Release.Name -}}
{{- end -}}

{{/* The name of the Service and the pods that serve the clients. */}}
{{- define "raftgate.serving" -}}
{{ include "raftgate.name" . }}{{ if .Values.proxies.enabled }}-proxies{{ end }}
{{- end -}}

{{- define "raftgate.className" -}}
{{ .Values.gateway.className | default (include "raftgate.name" .) }}
{{- end -}}

{{/* Not empty if the controller for Gateway API runs. */}}
{{- define "raftgate.controller" -}}
{{ if and .Values.discovery.enabled .Values.gateway.enabled }}true{{ end }}
{{- end -}}

{{/* The tables that voters and proxies have in common. */}}
{{- define "raftgate.tables" -}}
[[listener]]
address = "0.0.0.0:8081"

[[listener]]
name = "https"
address = "0.0.0.0:8441"
tls = true
{{- if .Values.discovery.enabled }}

[listener_resources]
address = "0.0.0.0"
allowed_ports = [8080, 8443, "10000-19999"]
{{- end }}
{{- with .Values.config }}

{{ trim . }}
{{- end }}
{{- end -}}

{{/* A Service for clients. The argument has the chart's context as `top`, the `name`, the `values`, and the two `ports` of the pods. */}}
{{- define "raftgate.service" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  {{- with .values.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .values.type }}
  {{- if ne .values.type "ClusterIP" }}
  # Keeps the addresses of clients.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {app.kubernetes.io/name: {{ include "raftgate.serving" .top -}} }
  ports:
  - {name: http, port: 80, targetPort: {{ first .ports -}} }
  - {name: https, port: 443, targetPort: {{ last .ports -}} }
{{- end -}}

{{/* The fields of every pod. The argument is the chart's context, and the values with the pod's placement. */}}
{{- define "raftgate.pod" -}}
{{- $values := (first .).Values -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with (last .).nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with (last .).tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The fields of every container. */}}
{{- define "raftgate.container" -}}
name: raftgate
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/*
The template of a node's pod, up to its list of volumes. The argument has the chart's context as `top`,
and the pods' `name`, `values`, node `file`, `secret` with certificates, and own `env`.
*/}}
{{- define "raftgate.node" -}}
{{- $top := .top -}}
{{- $tokens := printf "%s-admin" (include "raftgate.name" $top) -}}
metadata:
  labels: {app.kubernetes.io/name: {{ .name -}} }
  # The hash replaces the pods if their file changes.
  annotations: {{ merge (dict "raftgate.internal/file" (sha256sum .file | trunc 16)) .values.podAnnotations | toJson }}
spec:
  {{- if $top.Values.discovery.enabled }}
  serviceAccountName: {{ .name }}
  {{- else }}
  automountServiceAccountToken: false
  {{- end }}
  # After SIGTERM, a node serves for `shutdown_delay`, and then finishes its requests.
  terminationGracePeriodSeconds: 60
  {{- include "raftgate.pod" (list $top .values) | nindent 2 }}
  topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/name: {{ .name -}} }}
  containers:
  - {{ include "raftgate.container" $top | indent 4 | trim }}
    {{- if or .env .values.env $top.Values.certificates.enabled }}
    env:
    {{- with .env }}
    {{- nindent 4 . }}
    {{- end }}
    {{- if $top.Values.certificates.enabled }}
    - {name: METRICS_TOKEN, valueFrom: {secretKeyRef: {name: {{ $tokens }}, key: metrics-token}}}
    {{- $list := `{name = "metrics", role = "metrics", token = "$(METRICS_TOKEN)"}` }}
    {{- if .env }}
    - {name: ADMIN_TOKEN, valueFrom: {secretKeyRef: {name: {{ $tokens }}, key: token}}}
    {{- $list = print $list `, {name = "admin", token = "$(ADMIN_TOKEN)"}` }}
    {{- end }}
    - {name: RAFTGATE_ADMIN__TOKENS, value: '[{{ $list }}]'}
    {{- end }}
    {{- range .values.env }}
    - {{ toJson . }}
    {{- end }}
    {{- end }}
    ports:
    - {name: peer, containerPort: 7081}
    - {name: admin, containerPort: 9081}
    - {name: http, containerPort: 8081}
    - {name: https, containerPort: 8441}
    startupProbe: {httpGet: {path: /livez, port: admin, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 60}
    livenessProbe: {httpGet: {path: /livez, port: admin, scheme: HTTPS}, timeoutSeconds: 5}
    readinessProbe: {httpGet: {path: /readyz, port: admin, scheme: HTTPS}, periodSeconds: 2}
    resources: {{ toJson .values.resources }}
    volumeMounts:
    - {name: config, mountPath: /etc/raftgate, readOnly: true}
    - {name: data, mountPath: /var/lib/raftgate}
  volumes:
  - name: config
    projected:
      # The files belong to root and to fsGroup, so only the node can read its key.
      defaultMode: 0440
      sources: [{configMap: {name: {{ .name -}} }}, {secret: {name: {{ .secret -}} }}]
{{- end -}}
