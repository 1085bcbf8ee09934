# The replicas' namespace, which enforces the "restricted" Pod Security Standard.
apiVersion: v1
kind: Namespace
metadata:
  name: replink
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
