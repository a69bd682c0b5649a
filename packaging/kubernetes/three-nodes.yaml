# Three nodes with replication factor 3. Clients in the same namespace bootstrap from thalweg:9092.
# First generate a cluster ID (`thalweg storage random-uuid`) and set it in the ConfigMap below.
#   kubectl apply --filename packaging/kubernetes/three-nodes.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: thalweg
data:
  cluster-id: 4L6g3nShT-eMCtK--X86sw
  server.properties: |
    process.roles=broker,controller
    controller.quorum.voters=0@thalweg-0.thalweg-nodes:9093,1@thalweg-1.thalweg-nodes:9093,2@thalweg-2.thalweg-nodes:9093
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093
    controller.listener.names=CONTROLLER
    log.dirs=/var/lib/thalweg/data
    default.replication.factor=3
    min.insync.replicas=2
    thalweg.metrics.listen=:9404
    # Authentication is disabled: anyone who can reach the ports has full access. See the NetworkPolicy below.
    thalweg.insecure.listeners=true
---
# The bootstrap service. Routes clients to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: thalweg
  labels: {app: thalweg}
spec:
  selector: {app: thalweg}
  ports:
    - {name: kafka, port: 9092}
---
# DNS names of the nodes. The nodes must be able to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: thalweg-nodes
  labels: {app: thalweg}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: thalweg}
  ports:
    - {name: kafka, port: 9092}
    - {name: controller, port: 9093}
    - {name: metrics, port: 9404}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: thalweg
  labels: {app: thalweg}
spec:
  serviceName: thalweg-nodes
  replicas: 3
  # Start all pods together: a single node has no quorum and would never become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: thalweg}
  template:
    metadata:
      labels: {app: thalweg}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
    spec:
      terminationGracePeriodSeconds: 180
      securityContext: {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: thalweg}
      initContainers:
        - name: format
          image: thalweg:0.1.0
          args:
            - storage
            - format
            - --ignore-formatted
            - --config=/etc/thalweg/server.properties
            - --cluster-id=$(CLUSTER_ID)
            - --set=node.id=$(NODE_ID)
          env: &env
            - name: CLUSTER_ID
              valueFrom:
                configMapKeyRef: {name: thalweg, key: cluster-id}
            # Requires Kubernetes 1.28 or later.
            - name: NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          securityContext: &security
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/thalweg}
            - {name: config, mountPath: /etc/thalweg}
      containers:
        - name: thalweg
          image: thalweg:0.1.0
          args:
            - server
            - --config=/etc/thalweg/server.properties
            - --set=node.id=$(NODE_ID)
            - --set=advertised.listeners=PLAINTEXT://$(POD_NAME).thalweg-nodes:9092
          env: *env
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: metrics, containerPort: 9404}
          # During log recovery after a crash, the node is live but does not serve clients yet.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext: *security
          volumeMounts: *mounts
      volumes:
        - name: config
          configMap:
            name: thalweg
            items: [{key: server.properties, path: server.properties}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
# Keeps two of the three pods running while Kubernetes nodes are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: thalweg
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: thalweg}
---
# Allows connections only from pods in this namespace, if the cluster enforces network policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: thalweg
spec:
  podSelector:
    matchLabels: {app: thalweg}
  ingress:
    - from:
        - podSelector: {}
