"""A switch with a cable to each of several network namespaces."""

from .host import Host


def address(number: int) -> str:
    return f"10.0.0.{number}"


def namespace(number: int) -> str:
    return f"/run/netns/port{number}"


class Switch:
    """A bridge in the network namespace of `host`, which must have a /run of its own."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def create(self, number: int) -> None:
        """Creates the bridge, and gives the host the address with this number."""
        # Without a hardware address of its own, a bridge changes it when a port is removed.
        self._host.run(f"""
            ip link set lo up
            ip link add switch address 02:00:00:00:00:{number:02x} up type bridge
            ip address add {address(number)}/24 dev switch""")

    def add_port(self, number: int, router: int | None = None) -> None:
        """Creates the namespace with this number, and plugs it in."""
        port = f"port{number}"
        self._host.run(f"""
            ip netns add {port}
            ip link add {port} master switch up type veth \\
              peer name eth0 address 02:00:00:00:00:{number:02x} netns {port}
            ip -n {port} address add {address(number)}/24 dev eth0
            ip -n {port} link set eth0 up
            ip -n {port} link set lo up""")
        if router:
            self._host.run(f"ip -n {port} route add default via {address(router)}")

    def remove_port(self, number: int) -> None:
        self._host.run(f"ip link delete port{number}; ip netns delete port{number}")

    def has_port(self, number: int) -> bool:
        return self._host.succeeds(["test", "-e", namespace(number)])

    def unplug(self, number: int) -> None:
        """Drops all packets. The link stays up, so that neither side is notified."""
        self._host.run(["ip", "link", "set", f"port{number}", "nomaster"])

    def plug(self, number: int) -> None:
        self._host.run(["ip", "link", "set", f"port{number}", "master", "switch"])
