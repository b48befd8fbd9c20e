# Adds the new pod taskquorum-3 to the cluster. Scale up first:
#
#   kubectl -n taskquorum scale statefulset taskquorum --replicas=4
#   kubectl -n taskquorum create -f docker/kubernetes/jobs/add.yaml
#
# For another pod: sed s/taskquorum-3/taskquorum-4/g docker/kubernetes/jobs/add.yaml | kubectl -n taskquorum create -f -
apiVersion: batch/v1
kind: Job
metadata:
  generateName: taskquorum-add-
  labels: {taskquorum/job: add}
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
        - name: add
          # Set this to the nodes' image. The `images` of kustomization.yaml do not apply to this file.
          image: task-coordinator:latest
          args: [cluster, add, taskquorum-3, --address, "taskquorum-3.taskquorum:5000", --wait, "600"]
          env:
            - {name: TASKQUORUM_SERVER, value: "http://taskquorum-api:8080"}
            - name: TASKQUORUM_TOKEN
              valueFrom:
                secretKeyRef: {name: taskquorum-access, key: TASKQUORUM_ADMIN_TOKEN}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
