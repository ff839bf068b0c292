# A broker that stops hands its ephemeral queues over, so the others have to be there.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: queen
  labels: { app.kubernetes.io/name: queen }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: queen }
