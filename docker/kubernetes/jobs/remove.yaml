# Removes taskquorum-3 from the cluster. Afterwards, scale down and delete its data, which cannot be used again:
#
#   kubectl -n taskquorum create -f docker/kubernetes/jobs/remove.yaml
#   kubectl -n taskquorum wait --for=condition=complete --timeout=10m job -l taskquorum/job=remove
#   kubectl -n taskquorum scale statefulset taskquorum --replicas=3
#   kubectl -n taskquorum delete pvc data-taskquorum-3
#
# Scaling down a StatefulSet deletes the pod with the highest number, so that is the node to remove.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: taskquorum-remove-
  labels: {taskquorum/job: remove}
spec:
  # Retrying is safe, because the membership change resumes where it stopped.
  backoffLimit: 5
  activeDeadlineSeconds: 1800
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {taskquorum/client: "true"}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: remove
          # Set this to the nodes' image. The `images` of kustomization.yaml do not apply to this file.
          image: task-coordinator:latest
          args: [cluster, remove, taskquorum-3, --wait, "600"]
          env:
            - {name: TASKQUORUM_SERVER, value: "http://taskquorum-api:8080"}
            - name: TASKQUORUM_TOKEN
              valueFrom:
                secretKeyRef: {name: taskquorum-access, key: TASKQUORUM_ADMIN_TOKEN}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
