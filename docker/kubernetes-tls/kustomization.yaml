# Deploys docker/kubernetes with TLS for clients and between nodes: kubectl apply -k docker/kubernetes-tls
#
# The secret `taskquorum-tls` must hold the files that `taskquorum certs init` created for all pods, except the CA's private key.
# See docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: taskquorum
        namespace: taskquorum
      spec:
        template:
          spec:
            containers:
              - name: node
                env:
                  - name: POD_NAME
                    valueFrom: {fieldRef: {fieldPath: metadata.name}}
                  - {name: TASKQUORUM_TLS_CERT, value: /tls/$(POD_NAME).pem}
                  - {name: TASKQUORUM_TLS_KEY, value: /tls/$(POD_NAME).key}
                  - {name: TASKQUORUM_TLS_CA, value: /tls/ca.pem}
                  # Used by commands that you run with `kubectl exec taskquorum-0 -- taskquorum ...`.
                  - {name: TASKQUORUM_SERVER, value: "https://localhost:8080"}
                  - {name: TASKQUORUM_CA, value: /tls/ca.pem}
                # Without this scheme, the kubelet would use plain HTTP and the pod would never be ready. It does not verify the
                # certificate.
                startupProbe: {httpGet: {scheme: HTTPS}}
                livenessProbe: {httpGet: {scheme: HTTPS}}
                readinessProbe: {httpGet: {scheme: HTTPS}}
                volumeMounts:
                  - {name: tls, mountPath: /tls, readOnly: true}
            volumes:
              - name: tls
                secret: {secretName: taskquorum-tls, defaultMode: 0440}
