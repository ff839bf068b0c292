# The same brokers with a lasting volume each, and so with the spool: docs/operate/spool.md.
# Kubernetes cannot add a volume claim to a StatefulSet. Over a running one, first run:
#   kubectl delete statefulset queen --cascade=orphan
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
