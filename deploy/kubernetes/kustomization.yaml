# kvdb.yaml with TLS: `kubectl apply -k deploy/kubernetes`. docs/guides/kubernetes.md says how to create the secrets.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - kvdb.yaml
patches:
  - path: patches/tls.yaml
  # - path: patches/spread-machines.yaml
  # - path: patches/spread-zones.yaml
  # - path: patches/ready-for-writes.yaml
  # - path: patches/client-certificates.yaml
