# kubectl apply -k docker/kubernetes
#
# The pods start only once the secrets `taskquorum-access` and `taskquorum-peers` exist.
#
# The jobs in jobs/ are not included. Run them by hand, one at a time, to add or remove a node (see
# docs/operations/containers.md).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: taskquorum
resources:
  - namespace.yaml
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - network.yaml
# Set this to a registry from which your Kubernetes nodes can pull the image.
images:
  - name: task-coordinator
    newTag: latest
