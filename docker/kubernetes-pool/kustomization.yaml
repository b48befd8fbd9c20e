# Runs `taskquorum pool kubernetes` for pool.yaml: kubectl apply -k docker/kubernetes-pool
#
# The secret `taskquorum-pool` must hold a token for the pool and its agents. See docs/integrations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: taskquorum-agents
resources:
  - namespace.yaml
  - access.yaml
  - deployment.yaml
configMapGenerator:
  - name: taskquorum-pool
    files: [pool.yaml]
# Set this to a registry from which your Kubernetes nodes can pull the image that the Dockerfile in this folder builds.
images:
  - name: taskquorum-pool
    newTag: latest
