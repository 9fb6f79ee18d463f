# Three nodes of `raftyard serve` that find each other through the beacon: each knows its pod's name and this list of members.
# It needs an image of yours, and examples/deploy/seccomp.json on every machine: docs/deployment.md says how.
apiVersion: v1
kind: Service
metadata: { name: raftyard }
spec:
  clusterIP: None
  # The first start needs every member, before any is ready.
  publishNotReadyAddresses: true
  selector: { app: raftyard }
  ports: [{ name: clients, port: 6379 }, { name: admin, port: 26379 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: raftyard }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: raftyard } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: raftyard }
spec:
  serviceName: raftyard
  # Further pods wait until `raftyard cluster add` names them. Before you scale down, use `raftyard cluster remove`.
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: { matchLabels: { app: raftyard } }
  template:
    metadata: { labels: { app: raftyard } }
    spec:
      # Kubernetes would set variables such as RAFTYARD_CLIENT_PORT for Services, and the node would take them for settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: raftyard } } }
      containers:
        - name: raftyard
          image: registry.example/raftyard
          command: [raftyard, serve]
          env:
            - { name: K8S, value: "true" }
            # Clients are sent to these names: write them so that they can look them up.
            - name: CLUSTER
              value: "0=raftyard-0.raftyard:19877,1=raftyard-1.raftyard:19877,2=raftyard-2.raftyard:19877"
            - { name: RAFTYARD_CLIENT_PORT, value: "6379" }
            - { name: RAFTYARD_DATA_DIR, value: /data/node }
            # For pods beyond the first three.
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: RAFTYARD_ADDRESS, value: "$(POD).raftyard:6379" }
            - { name: RAFTYARD_JOIN, value: "raftyard-0.raftyard:6379,raftyard-1.raftyard:6379,raftyard-2.raftyard:6379" }
            # With IPv6: "[::]:26379".
            - { name: RAFTYARD_ADMIN, value: "0.0.0.0:26379" }
            - { name: RAFTYARD_LOG_FORMAT, value: json }
          ports:
            - { name: clients, containerPort: 6379 }
            # Each further core takes the next port.
            - { name: replication, containerPort: 16379 }
            - { name: beacon, containerPort: 19877 }
            - { name: admin, containerPort: 26379 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
          # It also succeeds while the node loads or waits, so there is no startup probe.
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          # All keys of a node's groups are in its memory.
          resources: { requests: { cpu: "1", memory: 1Gi } }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
            # RuntimeDefault forbids io_uring.
            seccompProfile: { type: Localhost, localhostProfile: raftyard.json }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOncePod], resources: { requests: { storage: 20Gi } } }
