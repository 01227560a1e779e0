{{- /* Unlike the files in `crds`, templates are updated by upgrades. Their annotation keeps them, and all policies, after an uninstall. */}}
{{- if not (.Values.policies).enabled }}
{{- if (.Values.policies).grants }}
{{- fail "policies.grants needs policies.enabled" }}
{{- end }}
{{- else if not (and .Values.discovery.enabled (or .Values.gateway.enabled .Values.ingress.enabled)) }}
{{- fail "policies.enabled needs discovery.enabled, and gateway.enabled or ingress.enabled" }}
{{- else if dig "enabled" true (.Values.crds | default dict) }}
{{- range $path, $_ := .Files.Glob "definitions/*.yaml" }}
{{ $.Files.Get $path }}
{{- end }}
{{- end }}
