# A quorum needs two of the three nodes, so Kubernetes must drain one machine at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "taskquorum.name" $ }}
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
