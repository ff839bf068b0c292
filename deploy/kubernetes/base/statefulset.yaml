apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: queen
  labels: { app.kubernetes.io/name: queen }
spec:
  serviceName: queen-kafka
  # QUEEN_MESH_PEERS names as many. Change that first: docs/operate/cluster-changes.md.
  replicas: 3
  # With Parallel, Kubernetes 1.33 and older ignore minReadySeconds in a rollout.
  podManagementPolicy: OrderedReady
  # DNS may give out a pod's old address for 30 s. The next pod stops only when all have found the new one.
  minReadySeconds: 40
  selector:
    matchLabels: { app.kubernetes.io/name: queen }
  template:
    metadata:
      labels: { app.kubernetes.io/name: queen }
    spec:
      automountServiceAccountToken: false
      # Such variables as QUEEN_PORT and QUEEN_SERVICE_HOST would look like misspelt settings.
      enableServiceLinks: false
      # Longer than QUEEN_DRAIN_MS plus one and a half times QUEEN_SHUTDOWN_GRACE_MS.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # With this one the broker runs on epoll. The overlay io-uring has another.
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: queen }
      containers:
        - name: queen
          image: queen-mq
          # Kafka's node ids begin at 1, and the pods' ordinals at 0.
          command:
            - /bin/sh
            - -c
            - |
              export QUEEN_KAFKA_NODE_ID=$((${POD_NAME##*-} + 1))
              exec /app/bin/queen
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: DATABASE_URL
              valueFrom: { secretKeyRef: { name: queen, key: DATABASE_URL } }
            - name: QUEEN_SYNC_SECRET
              valueFrom: { secretKeyRef: { name: queen, key: QUEEN_SYNC_SECRET } }
            - name: JWT_SECRET
              valueFrom: { secretKeyRef: { name: queen, key: JWT_SECRET } }
            - name: JWT_ENABLED
              value: "true"
            - name: QUEEN_SERVER_ID
              value: $(POD_NAME)
            # A broker knows itself in this list.
            - name: QUEEN_MESH_PEERS
              value: "queen-0.queen-kafka.$(POD_NAMESPACE).svc.cluster.local,\
                queen-1.queen-kafka.$(POD_NAMESPACE).svc.cluster.local,\
                queen-2.queen-kafka.$(POD_NAMESPACE).svc.cluster.local"
            - name: QUEEN_DRAIN_MS
              value: "5000"
            # A spool would go with its pod. The overlay spool has volumes for it.
            - name: QUEEN_SPOOL_ON_MAINTENANCE
              value: "false"
            - name: QUEEN_KAFKA
              value: "true"
            - name: QUEEN_KAFKA_ADVERTISED_ADDR
              value: $(POD_NAME).queen-kafka.$(POD_NAMESPACE).svc.cluster.local:9092
            - name: QUEEN_KAFKA_SASL
              value: plain
            - name: QUEEN_KAFKA_DEFAULT_PARTITIONS
              value: "8"
          ports:
            - { name: http, containerPort: 6632 }
            - { name: mesh, containerPort: 6633 }
            - { name: kafka, containerPort: 9092 }
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 1
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 1
            failureThreshold: 2
          # Whole cores, and limits that equal the requests: then the static CPU manager gives the pod cores of its own.
          resources:
            requests: { cpu: "2", memory: 2Gi }
            limits: { cpu: "2", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /app/data }
      volumes:
        # Nothing in it has to last: the messages are in PostgreSQL, and the broker's id is the pod's name.
        - { name: data, emptyDir: {} }
