{{- if (include "quorate.recovery" . | fromYaml).survivor }}
# A rollback to this revision would remove all other members again. Helm renders no template for a rollback, so only a hook can
# refuse it: Kubernetes rejects this name, and Helm shows it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: This revision forces a new cluster. Roll back to another one
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: hook-succeeded
{{- end }}
