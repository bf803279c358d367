{{/* The name of the nodes' objects, and the label that selects their pods. */}}
{{- define "anchorhold.name" -}}
{{- $name := ternary .Release.Name (printf "%s-anchorhold" .Release.Name) (contains "anchorhold" .Release.Name) -}}
{{- /* A service's name is a DNS label, and a StatefulSet adds 11 characters to its own in a label of 63. */ -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) -}}
{{- fail (printf "choose another release name: %q must begin with a letter, have no dot and have at most 52 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "anchorhold.tlsSecret" -}}
{{ .Values.tls.secret | default (printf "%s-tls" (include "anchorhold.name" .)) }}
{{- end }}

{{- define "anchorhold.caConfigMap" -}}
{{ .Values.tls.caConfigMap | default (printf "%s-ca" (include "anchorhold.name" .)) }}
{{- end }}

{{- define "anchorhold.adminSecret" -}}
{{ .Values.adminKey.secret | default (printf "%s-admin" (include "anchorhold.name" .)) }}
{{- end }}

{{- define "anchorhold.alikedConfigMap" -}}
{{ .Values.aliked.configMap | default (printf "%s-aliked" (include "anchorhold.name" .)) }}
{{- end }}

{{- define "anchorhold.backupSecret" -}}
{{ .Values.backup.secret | default (printf "%s-backup" (include "anchorhold.name" .)) }}
{{- end }}

{{/* Empty for the namespace's default. */}}
{{- define "anchorhold.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "anchorhold.name" .) "" (eq true .Values.serviceAccount.create)) }}
{{- end }}

{{- define "anchorhold.backupServiceAccount" -}}
{{- $own := .Values.backup.serviceAccount -}}
{{ $own.name | default (ternary (printf "%s-backup" (include "anchorhold.name" .)) (include "anchorhold.serviceAccount" .) (eq true $own.create)) }}
{{- end }}

{{/* The two hosts that the nodes' certificate must name. */}}
{{- define "anchorhold.podHosts" -}}
*.{{ include "anchorhold.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "anchorhold.clientHost" -}}
{{ include "anchorhold.name" . }}-client.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}
