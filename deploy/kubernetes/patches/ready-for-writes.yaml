# Takes a pod that is cut off out of the service, so that it also counts against the disruption budget.
# While the whole cluster accepts no writes, all pods leave the service, even for reads.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
spec:
  template:
    spec:
      containers:
        - name: kvdb
          readinessProbe:
            httpGet: {path: "/readyz?writes"}
            # Ten seconds, so that an election does not empty the service.
            failureThreshold: 5
