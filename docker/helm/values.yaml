# docs/operations/containers.md explains how to install the chart.

# For `condition: taskquorum.enabled` in a chart that has this one as a dependency.
enabled: true
# The name of the pods and services. The default is the release's name. Never change it, because the volumes are named after it.
name: ""
# Allows an upgrade while a pod is not ready, although the cluster may then lose its quorum.
allowUnreadyUpgrade: false

image: task-coordinator
imagePullSecrets: []

# Number of pods. After you change it, add or remove the members of the cluster by hand.
replicas: 3
# Number of pods that create the cluster. It can never change, even if the cluster grows or shrinks.
clusterSize: 3

# An existing secret whose key TASKQUORUM_ADMIN_TOKEN holds the first administrator's token. By default, the chart
# creates the secret NAME-access. Set this value and the next if you deploy with `helm template`, which cannot keep a secret.
tokenSecret: ""
# An existing secret whose key peer-secret holds the secret with which the nodes prove that they belong to the cluster. By default,
# the chart creates the secret NAME-peers.
peerSecret: ""
# Runs the nodes without access control and without those secrets. Anyone who can reach a node then has full access. If the
# cluster already has access control, run `taskquorum cluster access-control off` first.
insecure: false
# Entries of the nodes' setting allowed_hosts. With `insecure`, the chart adds the names of the service NAME-api.
allowedHosts: []
# An existing secret with the files that `taskquorum certs init` created for all pods, except the CA's private key.
tlsSecret: ""

# Sign-in through OpenID Connect (docs/operations/sign-in.md). Setting the issuer turns it on.
oidc:
  issuer: ""
  clientId: ""
  # An existing secret whose key client-secret holds the client's secret.
  secret: ""
  redirectUrl: ""
  scopes: ""
  nameClaim: ""
  rolesClaim: ""
  # For example, support: {scopes: [read, submit], tenant: default}
  roles: {}

# Further settings of the nodes, as the text of a TOML file (docs/reference/configuration.md).
config: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The volume of each pod. Kubernetes does not allow an upgrade to change these values, so resize the claims themselves.
storage:
  size: 20Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 1Gi}
  # Be generous with CPU. A throttled leader misses heartbeats, which causes an election.
  # A node refuses new tasks before it reaches the memory limit.
  limits: {cpu: "2", memory: 4Gi}

# Runs each pod on a machine of its own. Turn this off only to try the chart on a single machine.
separateMachines: true
nodeSelector: {}
tolerations: []
podAnnotations: {}

networkPolicy:
  enabled: true
  # Further peers that may reach the API, such as your ingress controller.
  extraClients: []
