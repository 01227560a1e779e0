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

{{/* Not empty on OpenShift. */}}
{{- define "raftgate.openshift" -}}
{{- $isFound := .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{ if kindIs "bool" .Values.openshift | ternary .Values.openshift $isFound }}true{{ end }}
{{- end -}}

{{/* Not empty if the chart creates the GatewayClass. */}}
{{- define "raftgate.createsClass" -}}
{{- $isFound := .Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1" -}}
{{ if kindIs "bool" .Values.gateway.createClass | ternary .Values.gateway.createClass $isFound }}true{{ end }}
{{- end -}}

{{/* The first map of the argument as JSON, in which the second replaces fields, or removes them with null. */}}
{{- define "raftgate.overridden" -}}
{{- $result := first . -}}
{{- range $key, $value := last . | default dict -}}
{{- $_ := set $result $key $value -}}
{{- if kindIs "invalid" $value }}{{ $_ := unset $result $key }}{{ end -}}
{{- end -}}
{{- toJson $result -}}
{{- end -}}

{{/* The tables that voters and proxies have in common. */}}
{{- define "raftgate.tables" -}}
[[listener]]
address = "[::]:8081"

[[listener]]
name = "https"
address = "[::]:8441"
tls = true
{{- if .Values.http3 }}
http3 = true
{{- end }}
{{- if .Values.discovery.enabled }}

[listener_resources]
address = "[::]"
allowed_ports = [8080, 8443, "10000-19999"]
{{- with .Values.proxyProtocolFrom }}
proxy_protocol_from = {{ toJson . }}
{{- end }}
{{- end }}
{{- with .Values.config }}

{{ trim . }}
{{- end }}
{{- end -}}

{{/* A Service for clients. The argument has the chart's context as `top`, the `name`, the `values`, the two `ports` of the pods, and their port for `udp`. */}}
{{- define "raftgate.service" -}}
{{- if and .values.loadBalancerClass (ne .values.type "LoadBalancer") -}}
{{- fail "a Service's loadBalancerClass needs the type LoadBalancer" -}}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  annotations: {{ merge (deepCopy (.values.annotations | default dict)) (dict "argocd.argoproj.io/sync-options" "ServerSideApply=true") | toJson }}
spec:
  type: {{ .values.type }}
  {{- with .values.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- /* If this were omitted, a Service would keep its former policy. */}}
  ipFamilyPolicy: {{ .top.Values.ipFamilyPolicy | default "SingleStack" }}
  {{- if ne .values.type "ClusterIP" }}
  # Keeps the addresses of clients.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {app.kubernetes.io/name: {{ include "raftgate.serving" .top -}} }
  ports:
  - {name: http, port: 80, targetPort: {{ first .ports -}} }
  - {name: https, port: 443, targetPort: {{ last .ports -}} }
  {{- if .top.Values.http3 }}
  - {name: http3, port: 443, protocol: UDP, targetPort: {{ .udp -}} }
  {{- end }}
  {{- range .values.extraPorts }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}

{{/* The fields of every pod. The argument is the chart's context, and the values with the pod's placement. */}}
{{- define "raftgate.pod" -}}
{{- $values := (first .).Values -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- /* OpenShift assigns a user and a group from the namespace's range. */ -}}
{{- if not (include "raftgate.openshift" (first .)) -}}
{{- $context = merge $context (dict "runAsUser" 10001 "fsGroup" 10001) -}}
{{- end -}}
securityContext: {{ include "raftgate.overridden" (list $context (last .).podSecurityContext) }}
{{- with (last .).priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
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

{{/* The fields of every container. The argument is that of "raftgate.pod". */}}
{{- define "raftgate.container" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
name: raftgate
image: {{ quote (first .).Values.image }}
imagePullPolicy: {{ (first .).Values.imagePullPolicy }}
securityContext: {{ include "raftgate.overridden" (list $context (last .).securityContext) }}
{{- end -}}

{{/*
The template of a node's pod, up to its list of volumes. The argument has the chart's context as `top`,
and the pods' `name`, `values`, node `file`, `secret` with certificates, readiness `probe`, and own `env`.
*/}}
{{- define "raftgate.node" -}}
{{- $top := .top -}}
{{- $variables := concat (.values.env | default list) (.values.extraEnv | default list) -}}
{{- $name := .name -}}
{{- $tokens := printf "%s-admin" (include "raftgate.name" $top) -}}
metadata:
  labels: {{ merge (dict "app.kubernetes.io/name" .name) (.values.podLabels | default dict) | toJson }}
  # The hash replaces the pods if their file changes.
  annotations: {{ merge (dict "raftgate.internal/file" (sha256sum .file | trunc 16)) (.values.podAnnotations | default dict) | toJson }}
spec:
  {{- if $top.Values.discovery.enabled }}
  serviceAccountName: {{ .name }}
  {{- else }}
  {{- /* If this were omitted, the pods would keep their former account, which is deleted. */}}
  serviceAccountName: default
  automountServiceAccountToken: false
  {{- end }}
  # After SIGTERM, a node serves for `shutdown_delay`, and then finishes its requests.
  terminationGracePeriodSeconds: 60
  {{- include "raftgate.pod" (list $top .values) | nindent 2 }}
  {{- with .values.affinity }}
  affinity: {{ toJson . }}
  {{- else }}
  # The scheduler ignores all constraints below on nodes that have no zone.
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app.kubernetes.io/name: {{ $name -}} }}}
  {{- end }}
  topologySpreadConstraints:
  {{- range .values.topologySpreadConstraints }}
  - {{ merge (deepCopy .) (dict "labelSelector" (.labelSelector | default (dict "matchLabels" (dict "app.kubernetes.io/name" $name)))) | toJson }}
  {{- else }}
  {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - maxSkew: 1
    topologyKey: {{ . }}
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/name: {{ $name -}} }}
  {{- end }}
  {{- end }}
  containers:
  - {{ include "raftgate.container" (list $top .values) | indent 4 | trim }}
    {{- with .values.extraEnvFrom }}
    envFrom: {{ toJson . }}
    {{- end }}
    env:
    - name: RAFTGATE_ZONE
      valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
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
    {{- range $variables }}
    - {{ toJson . }}
    {{- end }}
    ports:
    - {name: peer, containerPort: 7081}
    - {name: admin, containerPort: 9081}
    - {name: http, containerPort: 8081}
    - {name: https, containerPort: 8441}
    startupProbe: {httpGet: {path: /livez, port: admin, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 60}
    livenessProbe: {httpGet: {path: /livez, port: admin, scheme: HTTPS}, timeoutSeconds: 5}
    readinessProbe: {httpGet: {path: {{ .probe }}, port: admin, scheme: HTTPS}, periodSeconds: 2}
    resources: {{ toJson .values.resources }}
    volumeMounts:
    - {name: config, mountPath: /etc/raftgate, readOnly: true}
    - {name: data, mountPath: /var/lib/raftgate}
    {{- range .values.extraVolumeMounts }}
    - {{ toJson . }}
    {{- end }}
  volumes:
  {{- range .values.extraVolumes }}
  {{- if has .name (list "config" "data") }}{{ fail "the chart has the volumes config and data; choose another name in extraVolumes" }}{{ end }}
  - {{ toJson . }}
  {{- end }}
  - name: config
    projected:
      # The files belong to root and to fsGroup, so only the node can read its key.
      defaultMode: 0440
      sources: [{configMap: {name: {{ .name -}} }}, {secret: {name: {{ .secret -}} }}]
{{- end -}}
