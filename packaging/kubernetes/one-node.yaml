# A single node. Clients in the same namespace connect to thalweg:9092.
#   kubectl apply --filename packaging/kubernetes/one-node.yaml
apiVersion: v1
kind: Service
metadata:
  name: thalweg
  labels: {app: thalweg}
spec:
  clusterIP: None
  selector: {app: thalweg}
  ports:
    - {name: kafka, port: 9092}
    - {name: metrics, port: 9404}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: thalweg
  labels: {app: thalweg}
spec:
  serviceName: thalweg
  replicas: 1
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
      containers:
        - name: thalweg
          image: thalweg:0.1.0
          args:
            - server
            - --data=/var/lib/thalweg/data
            - --set=listeners=PLAINTEXT://:9092
            - --set=advertised.listeners=PLAINTEXT://thalweg:9092
            - --set=thalweg.metrics.listen=:9404
            # Authentication is disabled: anyone who can reach the ports has full access. See the NetworkPolicy below.
            - --set=thalweg.insecure.listeners=true
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: metrics, containerPort: 9404}
          # During log recovery after a crash, the node is live but does not serve clients yet.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/thalweg}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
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
