{{- /* The mistakes that values.schema.json can't find, or can't explain. */}}
{{- if regexMatch "[:@][^/]*$" .Values.image.repository }}
{{- fail "image.repository must have no tag or digest: put that into image.tag" }}
{{- end }}
{{- if or (hasKey .Values.podLabels "app") (hasKey (.Values.jobPodLabels | default dict) "app") }}
{{- fail "podLabels and jobPodLabels can't set the label `app`, which the Services select" }}
{{- end }}
{{- if hasKey .Values.settings "hold_upgrade" }}
{{- fail "set holdUpgrade instead of settings.hold_upgrade" }}
{{- end }}

{{- $stop := 5000 }}
{{- range merge (pick .Values.settings "leave_ms" "drain_ms") (dict "drain_ms" "10s") }}
{{- $text := toJson . | trimAll `"` }}
{{- $unit := get (dict "s" 1000 "m" 60000) (regexFind "[a-z]+$" $text) | default 1 }}
{{- $stop = add $stop (mulf (regexFind "^[0-9.]+" $text) $unit | int) }}
{{- end }}
{{- if le (mul .Values.terminationGracePeriodSeconds 1000) (int64 $stop) }}
{{- fail (printf "terminationGracePeriodSeconds must exceed %d: 5 s, settings.leave_ms and settings.drain_ms" (div $stop 1000)) }}
{{- end }}

{{- $bytes := dict }}
{{- range $kind, $amounts := .Values.resources }}
{{- with $amounts.memory }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- $text := toJson . | trimAll `"` }}
{{- $_ := set $bytes $kind (mulf (regexFind "^[0-9.e]+" $text) (get $units (regexFind "[A-Za-z]+$" $text))) }}
{{- end }}
{{- end }}
{{- if and $bytes.limits $bytes.requests (gt $bytes.requests $bytes.limits) }}
{{- fail "resources.requests.memory exceeds resources.limits.memory: set the limit, which is also the default request" }}
{{- end }}
