apiVersion: v1
kind: ServiceAccount
metadata:
  name: taskquorum-pool
---
# The pool needs each of these permissions, and no others.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: taskquorum-pool
rules:
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [create, delete, list]
  # Pods show why a job has failed or cannot start. Only events show why a job has no pod, or why a volume is missing.
  - apiGroups: [""]
    resources: [pods, events]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: taskquorum-pool
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: taskquorum-pool}
subjects:
  - {kind: ServiceAccount, name: taskquorum-pool}
