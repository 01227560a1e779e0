{{- define "raftgate.job" -}}
{{- $name := include "raftgate.name" . -}}
template:
  spec:
    serviceAccountName: {{ $name }}-certs
    restartPolicy: OnFailure
    {{- include "raftgate.pod" (list . .Values.voters) | nindent 4 }}
    containers:
    - {{ include "raftgate.container" (list . .Values.voters) | indent 6 | trim }}
      args: [certs, kubernetes, --name={{ $name }}, --cluster={{ $name }}, --days={{ .Values.certificates.days }}]
      resources: {requests: {cpu: 50m, memory: 32Mi}}
{{- end -}}

{{- if .Values.certificates.enabled -}}
{{- $name := include "raftgate.name" . -}}
{{- $job := include "raftgate.job" . -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}-certs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ $name }}-certs}
rules:
# Kubernetes cannot limit `create` to names.
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ $name }}-ca, {{ $name }}-certs, {{ $name }}-proxy-certs, {{ $name }}-admin]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ $name }}-certs}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-certs}
subjects: [{kind: ServiceAccount, name: {{ $name }}-certs, namespace: {{ quote .Release.Namespace -}} }]
---
apiVersion: batch/v1
kind: Job
# A Job cannot be changed, so a different one needs another name.
metadata: {name: {{ $name }}-certs-{{ sha256sum $job | trunc 8 -}} }
spec:
  {{- nindent 2 $job }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: {{ $name }}-certs}
spec:
  schedule: {{ quote .Values.certificates.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- nindent 6 $job }}
{{- end }}
