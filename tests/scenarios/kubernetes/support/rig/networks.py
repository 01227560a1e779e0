"""The networks of the cluster. $FAMILIES lists its IP versions, such as `6` or `6,4`, and defaults to `4`."""

import ipaddress
import os


class Networks:
    """The networks of one IP version."""

    def __init__(self, *texts):
        self.pods, self.services, self.balancers = map(ipaddress.ip_network, texts)
        # An IPv6 address is otherwise unusable for its first second.
        self.flags = "nodad" if self.pods.version == 6 else ""

    def commands_for_node(self, bridge):
        """There is no default route. The addresses of Services need a route only so that kube-proxy's rules see the packets."""
        routes = [f"route add {it} dev {bridge}" for it in (self.services, self.balancers)]
        return "\n".join([f"address add {self.pods[1]}/{self.pods.prefixlen} dev {bridge} {self.flags}", *routes])

    def rules_for_node(self):
        """Drops a packet that misses kube-proxy's rules while they change. Conntrack would leave its whole connection untranslated."""
        family = "ip6" if self.pods.version == 6 else "ip"
        rule = f"{family} daddr {{ {self.services}, {self.balancers} }} drop"
        return f"table {family} rig {{ chain untranslated {{ type filter hook postrouting priority 0; {rule}; }}; }}"

    def commands_for_pod(self, number):
        node = self.pods[1]
        return f"address add {self.pods[number]} dev eth0 {self.flags}\nroute add {node} dev eth0\nroute add default via {node}"


ALL = {
    4: Networks("10.244.0.0/16", "10.96.0.0/16", "10.250.0.0/16"),
    6: Networks("fd00:244::/64", "fd00:96::/112", "fd00:250::/112"),
}
NETWORKS = [ALL[int(it)] for it in os.environ.get("FAMILIES", "4").split(",")]
PRIMARY = NETWORKS[0]
NODE_IP = str(PRIMARY.pods[1])


def networks_of(address):
    return ALL[address.version]
