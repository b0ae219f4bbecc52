# Requires client certificates, on top of tls.yaml. HTTP probes cannot present one, so they are replaced.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
spec:
  # Time to catch up before a rollout stops the next pod: `kvdb status` checks the quorum, not this node's lag.
  minReadySeconds: 60
  template:
    spec:
      containers:
        - name: kvdb
          env:
            - {name: KVDB_TLS_CLIENT_CA, value: /etc/kvdb/clients/ca.pem}
            - {name: KVDB_CERT, value: /etc/kvdb/clients/probe.pem}
            - {name: KVDB_CERT_KEY, value: /etc/kvdb/clients/probe.key}
          readinessProbe:
            httpGet: null
            exec: {command: [/usr/bin/kvdb, status]}
            timeoutSeconds: 5
          # Not the CLI: a lost quorum or an expired probe certificate must not restart the pods.
          startupProbe:
            httpGet: null
            tcpSocket: {port: http}
          livenessProbe:
            httpGet: null
            tcpSocket: {port: http}
          volumeMounts:
            - {name: clients, mountPath: /etc/kvdb/clients, readOnly: true}
      volumes:
        - name: clients
          secret: {secretName: kvdb-clients, defaultMode: 0440}
