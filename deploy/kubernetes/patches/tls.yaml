# TLS for clients and peers. All pods share one certificate, because a pod's node ID changes when it loses its volume.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
spec:
  template:
    metadata:
      annotations:
        prometheus.io/scheme: https
    spec:
      containers:
        - name: kvdb
          env:
            - {name: SCHEME, value: https}
            - {name: KVDB_TLS_CERT, value: /etc/kvdb/tls/node-auto.pem}
            - {name: KVDB_TLS_KEY, value: /etc/kvdb/tls/node-auto.key}
            - {name: KVDB_PEER_TLS_CA, value: /etc/kvdb/tls/ca.pem}
            # For `kubectl exec kvdb-0 -- kvdb status`.
            - {name: KVDB_URL, value: "https://127.0.0.1:7400"}
            - {name: KVDB_CA, value: /etc/kvdb/tls/ca.pem}
          # The kubelet does not verify certificates, so they need not name the pod's IP address.
          startupProbe:
            httpGet: {scheme: HTTPS}
          readinessProbe:
            httpGet: {scheme: HTTPS}
          livenessProbe:
            httpGet: {scheme: HTTPS}
          volumeMounts:
            # No subPath: it would hide renewed certificates.
            - {name: tls, mountPath: /etc/kvdb/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: kvdb-tls, defaultMode: 0440}
