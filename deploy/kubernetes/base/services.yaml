# What clients are given: the URL for HTTP, and bootstrap.servers for Kafka.
apiVersion: v1
kind: Service
metadata:
  name: queen
  labels: { app.kubernetes.io/name: queen }
spec:
  selector: { app.kubernetes.io/name: queen }
  ports:
    - { name: http, port: 6632, targetPort: http }
    - { name: kafka, port: 9092, targetPort: kafka }
---
# Gives each pod a name of its own. Kafka's clients are sent to these names, and the brokers dial each other by them.
apiVersion: v1
kind: Service
metadata:
  name: queen-kafka
  labels: { app.kubernetes.io/name: queen }
spec:
  clusterIP: None
  # A broker is dialled before its first probe, and while it hands its queues over.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: queen }
  ports:
    - { name: http, port: 6632, targetPort: http }
    - { name: mesh, port: 6633, targetPort: mesh }
    - { name: kafka, port: 9092, targetPort: kafka }
