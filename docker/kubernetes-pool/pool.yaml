# The pool file. Change the image, the command and the task types to yours. See docs/guides/pools.md for all keys.
name: work
task_types: [greet]
image: registry.example.org/work:1
command: taskquorum agent work:greet
maximum: 8
resources: {cpu: 1, memory: 1Gi}

kubernetes:
  namespace: taskquorum-agents
  token_secret: taskquorum-pool
  # Enable this line with docker/kubernetes-tls.
  # ca_secret: taskquorum-ca
  pod:
    # The namespace enforces the restricted Pod Security Standard, which requires these settings.
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: agent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
