# Only brokers reach the port of the mesh.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: queen
  labels: { app.kubernetes.io/name: queen }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: queen }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }, { port: kafka }]
    - ports: [{ port: mesh }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: queen }
