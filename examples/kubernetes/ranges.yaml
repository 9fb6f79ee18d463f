# Runs three nodes of the ranges example. The cluster stores the pods' names, so the pods may get new IP addresses.
# docs/runbooks/partitions.md shows how to build the image and create the cluster.
# This example does not authenticate clients and has no TLS, so do not use it on a shared network.
apiVersion: v1
kind: Service
metadata: { name: ranges }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: ranges }
  ports: [{ name: clients, port: 7100 }, { name: admin, port: 7200 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: ranges }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: ranges } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ranges }
spec:
  serviceName: ranges
  # After you scale up, send the request `add 4 ranges-4.ranges:7000`. Before you scale down, send `remove 4`, and wait
  # until the status no longer lists that node. A removed id can never be used again.
  replicas: 3
  # A pod's ordinal is its node id, and ids start at 1. This file needs Kubernetes 1.29.
  ordinals: { start: 1 }
  podManagementPolicy: Parallel
  # The probe shows only that the process runs, so this gives a pod time to catch up before the next pod restarts.
  minReadySeconds: 30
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
            - --id=$(ORDINAL)
            - --dir=/data/node
            - --listen=:7000
            - --clients=:7100
            - --admin=:7200
            - --token-file=/secret/token
            - --join=ranges-1.ranges:7000,ranges-2.ranges:7000,ranges-3.ranges:7000
          env:
            - name: ORDINAL
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
          ports:
            - { name: replication, containerPort: 7000 }
            - { name: clients, containerPort: 7100 }
            - { name: admin, containerPort: 7200 }
          readinessProbe: { httpGet: { path: /node, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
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
