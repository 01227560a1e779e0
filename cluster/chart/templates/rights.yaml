{{/* A role and its binding. The argument has the chart's context as `top`, the `account`, the `rules`, and possibly a `namespace`. */}}
{{- define "raftgate.role" }}
{{- $kind := ternary "ClusterRole" "Role" (empty .namespace) }}
{{- $name := print .top.Release.Namespace ":" .account }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {name: {{ quote $name }}{{ with .namespace }}, namespace: {{ quote . }}{{ end -}} }
rules:
{{ trim .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {name: {{ quote $name }}{{ with .namespace }}, namespace: {{ quote . }}{{ end -}} }
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $name -}} }
subjects: [{kind: ServiceAccount, name: {{ .account }}, namespace: {{ quote .top.Release.Namespace -}} }]
{{- end -}}

{{- define "raftgate.endpointRules" }}
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
{{- end -}}

{{- define "raftgate.nodeRules" }}
- {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
{{- end -}}

{{- define "raftgate.routeRules" }}
- {apiGroups: [""], resources: [secrets, configmaps], verbs: [list, watch]}
- {apiGroups: [""], resources: [services], verbs: [create, patch, delete]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, patch, delete]}
{{- if include "raftgate.openshift" . }}
# OpenShift requires this for endpoints in the pods' network.
- {apiGroups: [discovery.k8s.io], resources: [endpointslices/restricted], verbs: [create]}
{{- end }}
- apiGroups: [gateway.networking.k8s.io]
  resources: [gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, udproutes, backendtlspolicies, referencegrants]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gateways/status, listenersets/status, httproutes/status, grpcroutes/status, tlsroutes/status, tcproutes/status, udproutes/status, backendtlspolicies/status]
  verbs: [patch]
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
{{- end -}}

{{- define "raftgate.ingressRules" }}
- {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
{{- end -}}

{{- define "raftgate.policyRules" }}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
- {apiGroups: [raftgate.internal], resources: [requestpolicies, backendpolicies, consumers], verbs: [list, watch]}
- {apiGroups: [raftgate.internal], resources: [requestpolicies/status, backendpolicies/status, consumers/status], verbs: [patch]}
{{- end -}}

{{- define "raftgate.classRules" }}
- {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
- {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [list, watch]}
- {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses/status], verbs: [patch]}
{{- end -}}

{{- if and (not .Values.proxies.enabled) (.Values.proxies.serviceAccount).annotations }}
{{- fail "proxies.serviceAccount.annotations needs proxies.enabled; use voters.serviceAccount.annotations" }}
{{- end }}
{{- if not .Values.discovery.enabled }}
{{- range $group := list "voters" "proxies" }}
{{- if ((get $.Values $group).serviceAccount).annotations }}
{{- fail (print $group ".serviceAccount.annotations needs discovery.enabled, because there is no service account otherwise") }}
{{- end }}
{{- end }}
{{- else }}
{{- $voters := include "raftgate.name" . }}
{{- $namespaces := uniq .Values.discovery.namespaces }}
{{- range $account := uniq (list $voters (include "raftgate.serving" .)) }}
---
apiVersion: v1
kind: ServiceAccount
{{- $values := (ternary $.Values.voters $.Values.proxies (eq $account $voters)).serviceAccount | default dict }}
metadata: {name: {{ $account }}{{ with $values.annotations }}, annotations: {{ toJson . }}{{ end -}} }
{{- $inNamespaces := include "raftgate.endpointRules" $ }}
{{- $inCluster := ternary (include "raftgate.nodeRules" $) "" (eq $.Values.discovery.via "NodePort") }}
{{- /* Proxies never lead, so they need no right to read Secrets. */}}
{{- if and $.Values.gateway.enabled (eq $account $voters) }}
{{- $inNamespaces = print $inNamespaces (include "raftgate.routeRules" $) }}
{{- $inCluster = print $inCluster (include "raftgate.classRules" $) }}
{{- end }}
{{- if and $.Values.ingress.enabled (eq $account $voters) }}
{{- $inNamespaces = print $inNamespaces (include "raftgate.ingressRules" $) }}
{{- $inCluster = print $inCluster "\n- {apiGroups: [networking.k8s.io], resources: [ingressclasses], verbs: [list, watch]}" }}
{{- end }}
{{- if and ($.Values.policies).enabled (eq $account $voters) }}
{{- $inNamespaces = print $inNamespaces (include "raftgate.policyRules" $) }}
{{- end }}
{{- range $namespaces }}
{{- include "raftgate.role" (dict "top" $ "account" $account "rules" $inNamespaces "namespace" .) }}
{{- else }}
{{- $inCluster = print $inCluster $inNamespaces }}
{{- end }}
{{- if and $namespaces (or $.Values.gateway.enabled $.Values.ingress.enabled) (not (has $.Release.Namespace $namespaces)) }}
{{- include "raftgate.role" (dict "top" $ "account" $account "rules" (include "raftgate.endpointRules" $) "namespace" $.Release.Namespace) }}
{{- end }}
{{- with $inCluster }}
{{- include "raftgate.role" (dict "top" $ "account" $account "rules" .) }}
{{- end }}
{{- end }}
{{- end }}
