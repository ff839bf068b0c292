# The same brokers with a lasting volume each, and so with the spool: docs/operate/spool.md.
# Kubernetes adds a volume neither to a StatefulSet nor to a pod. So if the brokers run already, replace the StatefulSet, and
# then each pod, from the lowest number on. Until the last one is replaced, the StatefulSet reports that it cannot update a pod.
#   kubectl delete statefulset queen --cascade=orphan
#   kubectl apply -k deploy/kubernetes/spool
#   for pod in queen-0 queen-1 queen-2; do
#     kubectl delete pod $pod
#     until kubectl wait --for=condition=Ready pod/$pod; do sleep 1; done
#     sleep 40  # minReadySeconds
#   done
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: queen
      spec:
        template:
          spec:
            containers:
              - name: queen
                env:
                  - { name: QUEEN_SPOOL_ON_MAINTENANCE, value: "true" }
                  - { name: FILE_BUFFER_DIR, value: /app/spool }
                volumeMounts:
                  - { name: spool, mountPath: /app/spool }
        volumeClaimTemplates:
          - metadata:
              name: spool
            spec:
              accessModes: [ReadWriteOnce]
              # More than QUEEN_SPOOL_MAX_BYTES.
              resources: { requests: { storage: 2Gi } }
