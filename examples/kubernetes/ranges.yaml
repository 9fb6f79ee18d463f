# Runs three nodes of the ranges example. The cluster stores the pods' names, so the pods may get new IP addresses.
# docs/runbooks/partitions.md shows how to build the image, and how to create and scale the cluster.
# This file needs Kubernetes 1.29 or later.
# This example does not authenticate clients and has no TLS, so do not use it on a shared network.
apiVersion: v1
kind: Service
metadata: { name: ranges }
spec:
  clusterIP: None
  # A pod becomes ready only after the other pods have reached it under its name.
  publishNotReadyAddresses: true
  selector: { app: ranges }
  ports: [{ name: replication, port: 7000 }, { name: admin, port: 7200 }]
---
# Clients use this service, which has only the pods that are ready.
apiVersion: v1
kind: Service
metadata: { name: ranges-clients }
spec:
  selector: { app: ranges }
  ports: [{ name: clients, port: 7100 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: ranges }
spec:
  maxUnavailable: 1
  # A pod that waits to be added must not block the drain of its host.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: { matchLabels: { app: ranges } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ranges }
spec:
  serviceName: ranges
  # After you scale up, run `add ranges-4.ranges:7000`. Before you scale down, `remove` the last pod's node.
  replicas: 3
  # The ordinal only names a pod and its volume. The node id is stored in the volume.
  ordinals: { start: 1 }
  # No empty pod is ready before `create`, which needs all pods. A rolling update still waits for each restarted pod's
  # readiness probe. Kubernetes before 1.34 ignores minReadySeconds with this policy, so nothing here relies on it.
  podManagementPolicy: Parallel
  # A pod that is scaled away without `remove` is still a member, and needs its volume when it returns.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector: { matchLabels: { app: ranges } }
  template:
    metadata: { labels: { app: ranges } }
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # This profile blocks io_uring. To allow it, use the profile of serve.yaml.
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: ranges } } }
      containers:
        - name: ranges
          image: registry.example/ranges
          command: [ranges, node]
          args:
            - --dir=/data/node
            - --listen=:7000
            - --clients=:7100
            - --admin=:7200
            - --token-file=/secret/token
            - --join=ranges-1.ranges:7000,ranges-2.ranges:7000,ranges-3.ranges:7000
          ports:
            - { name: replication, containerPort: 7000 }
            - { name: clients, containerPort: 7100 }
            - { name: admin, containerPort: 7200 }
          # The admin port responds once the node has opened its store and its log. This allows an hour for that.
          startupProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 1800 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          # Without a CPU limit, a new node takes a quarter of its host's CPUs, and at most one per 4 GiB of its volume.
          resources: { requests: { cpu: "1", memory: 1Gi } }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
          volumeMounts: [{ name: data, mountPath: /data }, { name: token, mountPath: /secret, readOnly: true }]
      volumes: [{ name: token, secret: { secretName: ranges } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOncePod], resources: { requests: { storage: 20Gi } } }
