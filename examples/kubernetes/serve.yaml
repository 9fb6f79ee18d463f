# Runs three `raftyard serve` nodes that discover each other through the beacon. Each node derives its id from its pod's name.
# You must build the image and install examples/deploy/seccomp.json on every host. See docs/server/deployment.md.
# Create the password first: kubectl create secret generic raftyard --from-literal=password="$(openssl rand -hex 32)"
# This example has no TLS. Read docs/server/security.md before you use it on a shared network.
apiVersion: v1
kind: Service
metadata: { name: raftyard }
spec:
  clusterIP: None
  # At the first start, the pods must reach each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector: { app: raftyard }
  ports: [{ name: clients, port: 6379 }, { name: admin, port: 26379 }]
---
# The password does not protect the replication ports and the beacon's port, so only the nodes may reach them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: raftyard }
spec:
  podSelector: { matchLabels: { app: raftyard } }
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: { matchLabels: { app: raftyard } } }]
    - ports: [{ port: 6379 }, { port: 26379 }]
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
  # After you scale up, add each new pod with `raftyard cluster add`. Before you scale down, run `raftyard cluster remove`.
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: { matchLabels: { app: raftyard } }
  template:
    metadata: { labels: { app: raftyard } }
    spec:
      # Service links would set variables such as RAFTYARD_CLIENT_PORT, which the node would mistake for settings.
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
            # Clients are redirected to these host names, so the clients must be able to resolve them.
            - name: CLUSTER
              value: "0=raftyard-0.raftyard:19877,1=raftyard-1.raftyard:19877,2=raftyard-2.raftyard:19877"
            - { name: RAFTYARD_CLIENT_PORT, value: "6379" }
            - { name: RAFTYARD_DATA_DIR, value: /data/node }
            - { name: RAFTYARD_PASSWORD, valueFrom: { secretKeyRef: { name: raftyard, key: password } } }
            # The pod's name may not resolve yet at startup, and `kubectl exec` uses loopback. For IPv6, use "::".
            - { name: RAFTYARD_LISTEN, value: "0.0.0.0" }
            # Pods after the first three use these variables to join the cluster.
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: RAFTYARD_ADDRESS, value: "$(POD).raftyard:6379" }
            - { name: RAFTYARD_JOIN, value: "raftyard-0.raftyard:6379,raftyard-1.raftyard:6379,raftyard-2.raftyard:6379" }
            # For IPv6, use "[::]:26379".
            - { name: RAFTYARD_ADMIN, value: "0.0.0.0:26379" }
            - { name: RAFTYARD_LOG_FORMAT, value: json }
          ports:
            - { name: clients, containerPort: 6379 }
            - { name: replication, containerPort: 16379 }
            - { name: beacon, containerPort: 19877 }
            - { name: admin, containerPort: 26379 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
          # The liveness probe also succeeds while the node loads its logs or waits for peers, so no startup probe is needed.
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          # A node keeps all keys of its groups in memory, so request twice the size of your data. By default, `maxmemory` lets
          # the keys use half of the container's memory limit. This container has no limit, so they can use half of the host's memory.
          resources: { requests: { cpu: "1", memory: 1Gi } }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
            # The RuntimeDefault profile blocks io_uring.
            seccompProfile: { type: Localhost, localhostProfile: raftyard.json }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOncePod], resources: { requests: { storage: 20Gi } } }
