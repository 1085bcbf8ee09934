# Allows only traffic between replicas, DNS queries and Prometheus scrapes. Health probes come from the pod's
# node, which is always allowed. Replicas also reach each other's metrics port, so that `replink status` in one
# pod can check the whole cluster.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: replink
  namespace: replink
  labels: {app.kubernetes.io/name: replink}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: replink}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: replink}
      ports:
        - {protocol: TCP, port: 7400}
        - {protocol: TCP, port: 9400}
    - from:
        # Change these to the namespace and pod labels of your Prometheus.
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
          podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
      ports:
        - {protocol: TCP, port: 9400}
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: replink}
      ports:
        - {protocol: TCP, port: 7400}
        - {protocol: TCP, port: 9400}
    - to:
        # The cluster's DNS servers. With a node-local DNS cache, add its address here as an ipBlock.
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: kube-system}
          podSelector:
            matchLabels: {k8s-app: kube-dns}
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
