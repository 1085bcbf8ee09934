#!/bin/sh
# The equivalent of replink.nft for firewalld. A zone drops whatever it does not allow, so other hosts stay out as long as
# the zone of this machine's interface does not open either port to everyone.
set -eu

# IPv4 or IPv6 addresses.
replicas="10.0.0.1 10.0.0.2 10.0.0.3"
scrapers="10.0.0.10"
zone=public

family() {
    case $1 in *:*) echo ipv6 ;; *) echo ipv4 ;; esac
}

# Remove the old rules first, so that an address that is no longer listed loses access.
firewall-cmd --permanent --zone="$zone" --list-rich-rules |
    { grep -E 'port port="(7400|9400)" protocol="tcp" accept' || true; } |
    while read -r rule; do
        firewall-cmd --permanent --zone="$zone" --remove-rich-rule="$rule"
    done
for address in $replicas; do
    firewall-cmd --permanent --zone="$zone" \
        --add-rich-rule="rule family=$(family "$address") source address=$address port port=7400 protocol=tcp accept"
done
# Replicas need the metrics port too: `replink rotate` on one machine queries all replicas.
for address in $scrapers $replicas; do
    firewall-cmd --permanent --zone="$zone" \
        --add-rich-rule="rule family=$(family "$address") source address=$address port port=9400 protocol=tcp accept"
done
firewall-cmd --reload
