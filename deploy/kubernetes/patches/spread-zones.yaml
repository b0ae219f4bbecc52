# Spreads the pods evenly over three or more zones. Apply it before the first start: a volume usually stays in its zone.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
spec:
  template:
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          # With two zones, one of them would hold a majority.
          minDomains: 3
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: kvdb}
