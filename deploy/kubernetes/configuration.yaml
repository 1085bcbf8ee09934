# The cluster's configuration. The key is a Secret that you create separately, so that it is in no manifest:
#
#   replink keygen --out cluster.key
#   kubectl --namespace replink create secret generic replink-keys --from-file=cluster.key
#
# A new key or another number of pods needs no restart: see "Rotate the key on Kubernetes" and "Scale on Kubernetes"
# in README.md.
# After any other change: kubectl --namespace replink rollout restart statefulset/replink
apiVersion: v1
kind: ConfigMap
metadata:
  name: replink
  namespace: replink
  labels: {app.kubernetes.io/name: replink}
data:
  cluster.toml: |
    [cluster]
    name = "orders"
    # Listens on IPv6 and IPv4, or on IPv4 alone if the node has no IPv6.
    listen = "[::]:7400"

    [cluster.auth]
    shared_secret_file = "/run/replink/keys/cluster.key"

    [cluster.link]
    sealed = "required"
    forward_secrecy = "required"

    [[cluster.nodes]]
    id = 0
    address = "replink-0.replink:7400"

    [[cluster.nodes]]
    id = 1
    address = "replink-1.replink:7400"

    [[cluster.nodes]]
    id = 2
    address = "replink-2.replink:7400"
