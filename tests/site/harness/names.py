"""Caprock's DNS names on machines that have the packages `debian.RESOLVED`."""

import re

from . import network
from .host import CHECKOUT
from .machine import Machine
from .site import DOMAIN, NAME_SERVERS, NUMBERS


def serve_names(machine: Machine) -> None:
    """Turns on the DNS server of a master that has not started yet."""
    machine.run("""echo 'dns-listen = "0.0.0.0:8600"' >>/etc/caprock/master.toml""")


def use_resolved(machine: Machine) -> None:
    """Makes systemd-resolved the resolver, with the site's name servers as its global ones."""
    servers = " ".join(network.address(NUMBERS[it]) for it in NAME_SERVERS)
    settings = f"[Resolve]\nDNS={servers}\nDomains=lab.{DOMAIN} {DOMAIN}\nLLMNR=no\nCache=no\n"
    machine.path("/etc/systemd/resolved.conf").write_text(settings)
    machine.run("""
        systemctl restart systemd-resolved
        ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf""")


def follow_guide(machine: Machine) -> None:
    """Runs the commands of docs/guides/discovery.md. The site already has their packages."""
    guide = (CHECKOUT / "docs/guides/discovery.md").read_text()
    (commands,) = re.findall(r"```sh\nsudo apt install .*?\n(.*?)```", guide, re.S)
    machine.run(commands)
