{{- define "quorate.labels" -}}
{app.kubernetes.io/name: quorate, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{- define "quorate.port" -}}
{{ get (dict "etcd3" 2379 "eventstore" 2113 "etcd2" 4001 "balsa" 8000 "colonies" 50080 "console" 2384) . }}
{{- end }}
