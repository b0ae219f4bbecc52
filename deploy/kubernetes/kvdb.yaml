# Three nodes of KVdb on Kubernetes 1.27 or later. docs/guides/kubernetes.md says how to install and operate them.
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: kvdb
  labels: {app.kubernetes.io/name: kvdb}
spec:
  selector: {app.kubernetes.io/name: kvdb}
  ports:
    - {name: http, port: 7400, targetPort: http}
---
# For the nodes: a name for each pod, also before it is ready. They must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: kvdb-peers
  labels: {app.kubernetes.io/name: kvdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kvdb}
  ports:
    - {name: http, port: 7400, targetPort: http}
    - {name: peers, port: 7401, targetPort: peers}
---
# Kubernetes takes down one node at a time, so that a majority stays.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvdb
  labels: {app.kubernetes.io/name: kvdb}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kvdb}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
  labels: {app.kubernetes.io/name: kvdb}
spec:
  # Before you lower this, remove the pods' members, or they still count towards the quorum (docs/guides/kubernetes.md).
  replicas: 3
  serviceName: kvdb-peers
  # A new cluster is founded once all pods are there. One after the other, the first would wait for ever.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: kvdb}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvdb}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7400"
    spec:
      # Longer than `--drain-seconds`, with time to hand over leadership and to write out the state.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Only a preference, so that the pods also run on one machine. patches/spread-*.yaml make it a requirement.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: kvdb}
      containers:
        - name: kvdb
          image: kvdb:0.10.0
          args:
            - start
            # A pod that has lost its volume comes back with a new number, in the place of the old one.
            - --node-id=auto
            - --voter
            - --data=/var/lib/kvdb
            - --listen=0.0.0.0:7400
            - --peer-listen=0.0.0.0:7401
            - --advertise=$(SCHEME)://$(POD).kvdb-peers:7400
            - --peer-advertise=$(POD).kvdb-peers:7401
            - --join=kvdb-0.kvdb-peers:7401,kvdb-1.kvdb-peers:7401,kvdb-2.kvdb-peers:7401
            # Clients outside of the cluster cannot follow a redirect to a pod.
            - --script-routing=forward
            # Services go on sending requests to a pod that ends, for a few seconds.
            - --drain-seconds=10
          env:
            # A variable, so that patches/tls.yaml need not repeat all arguments.
            - {name: SCHEME, value: http}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KVDB_CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: kvdb, key: cluster-secret}}
            - name: KVDB_ADMIN_KEY
              valueFrom: {secretKeyRef: {name: kvdb, key: admin-key}}
          ports:
            - {name: http, containerPort: 7400}
            - {name: peers, containerPort: 7401}
          # This succeeds once a node has read its log and state: up to ten minutes for a large one.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: "/livez?raft", port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvdb}
            - {name: scratch, mountPath: /tmp}
      volumes:
        # For `kvdb restore`, `backup verify` and `load` in a pod. On disk, because a restore unpacks all data here.
        - name: scratch
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
