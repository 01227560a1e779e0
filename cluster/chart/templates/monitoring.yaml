{{- if .Values.serviceMonitor.enabled -}}
{{- if not .Values.certificates.enabled -}}
{{- fail "serviceMonitor needs the token that certificates.enabled=true creates" -}}
{{- end -}}
{{- $name := include "raftgate.name" . -}}
{{- $groups := uniq (list $name (include "raftgate.serving" .)) -}}
{{- range $groups }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ . }}-metrics, labels: {raftgate.internal/metrics: {{ $name -}} }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ . -}} }
  ports: [{name: admin, port: 9081}]
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: {{ $name }}, labels: {{ toJson .Values.serviceMonitor.labels -}} }
spec:
  selector: {matchLabels: {raftgate.internal/metrics: {{ $name -}} }}
  # The alerts compare the nodes of one job.
  jobLabel: raftgate.internal/metrics
  endpoints:
  - port: admin
    scheme: https
    # The operator's labels `service` and `endpoint` would displace those of the metrics.
    honorLabels: true
    authorization: {credentials: {name: {{ $name }}-admin, key: metrics-token}}
    # The proxies' certificate names no host. The token can read only metrics.
    tlsConfig: {insecureSkipVerify: true}
{{- end }}
