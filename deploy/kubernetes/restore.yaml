# Restores a backup into the volume of kvdb-0, before the StatefulSet exists. docs/guides/kubernetes.md has the steps.
# The StatefulSet uses this claim because of its name. Give it the size and storage class of the claims in kvdb.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kvdb-0
  labels: {app.kubernetes.io/name: kvdb}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: kvdb-restore
spec:
  # After a failure, read `kubectl logs job/kvdb-restore`, delete the job, and apply this file again.
  backoffLimit: 0
  # Without the nodes' label, so that the services and the disruption budget ignore this pod.
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: kvdb:0.10.0
          args:
            - restore
            - --from=s3://BUCKET/PREFIX
            - --data=/var/lib/kvdb
            # - --at=2026-12-22T09:00:00Z
            # - --backup-key-file=/etc/kvdb/backup/backup.key
          # The store's AWS_* variables.
          envFrom:
            - secretRef: {name: kvdb-backup}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvdb}
            - {name: backup-key, mountPath: /etc/kvdb/backup, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-kvdb-0}
        # For an encrypted backup: kubectl create secret generic kvdb-backup-key --from-file=backup.key
        - name: backup-key
          secret: {secretName: kvdb-backup-key, optional: true, defaultMode: 0440}
