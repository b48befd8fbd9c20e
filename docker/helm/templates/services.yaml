# Gives each pod the DNS name that its peers connect to, such as taskquorum-0.taskquorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "taskquorum.name" $ }}
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, because a new cluster starts only when all its nodes have connected.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
  ports:
    - {name: raft, port: 5000, targetPort: raft}
    - {name: http, port: 8080, targetPort: http}
---
# The service for clients and agents. Any node that is ready can handle any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "taskquorum.name" $ }}-api
  labels: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
spec:
  selector: {app.kubernetes.io/name: "{{ include "taskquorum.name" $ }}"}
  ports:
    - {name: http, port: 8080, targetPort: http}
