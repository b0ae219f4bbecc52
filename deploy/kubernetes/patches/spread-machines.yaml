# Never puts two pods on one machine. A pod without a machine of its own stays pending.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
spec:
  template:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: kvdb}
