# The pool has a namespace of its own. The permission to create Jobs includes the use of every Secret in their namespace, and the
# nodes' namespace holds the administrator's token and the nodes' private keys.
apiVersion: v1
kind: Namespace
metadata:
  name: taskquorum-agents
  labels:
    pod-security.kubernetes.io/enforce: restricted
    # Shows a violation as soon as a Job is checked, before it has a pod.
    pod-security.kubernetes.io/warn: restricted
    # The network policy in docker/kubernetes admits clients from namespaces with this label.
    taskquorum/client: "true"
