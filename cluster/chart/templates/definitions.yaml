{{- /* Unlike the files in `crds`, templates are updated by upgrades. Their annotation keeps them, and all policies, after an uninstall. */}}
{{- if not (.Values.policies).enabled }}
{{- if (.Values.policies).grants }}
{{- fail "policies.grants needs policies.enabled" }}
{{- end }}
{{- /* Nobody would update the status of the policies, which would say Ready although their targets are open. */}}
{{- if .Capabilities.APIVersions.Has "raftgate.internal/v1/RequestPolicy" }}
{{- $before := dig "data" "discovery.yaml" "" (lookup "v1" "ConfigMap" .Release.Namespace (include "raftgate.name" .)) | fromYaml }}
{{- if hasKey $before "policies" }}
{{- range $before.namespaces | default (list "") }}
{{- if (lookup "raftgate.internal/v1" "RequestPolicy" . "").items }}
{{- fail "without policies.enabled, the existing RequestPolicies would no longer be enforced; keep that value, or delete them first" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- else if not (and .Values.discovery.enabled (or .Values.gateway.enabled .Values.ingress.enabled)) }}
{{- fail "policies.enabled needs discovery.enabled, and gateway.enabled or ingress.enabled" }}
{{- else if dig "enabled" true (.Values.crds | default dict) }}
{{- range $path, $_ := .Files.Glob "definitions/*.yaml" }}
{{ $.Files.Get $path }}
{{- end }}
{{- end }}
