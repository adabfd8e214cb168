"""Runs etcd, and measures it over gRPC, which its clients use."""

import re
import subprocess
import urllib.request
from collections import Counter

from clusters import WAIT_TIMEOUT, Call, Quorum, free_addresses, request, wait_until

# These are a PutRequest and a linearizable RangeRequest. h2load repeats one message, but etcd
# commits a new revision even if the value is unchanged.
KEY = b"\x0a\x03key"
MESSAGES = {"Put": KEY + b"\x12\x0810000000", "Range": KEY}


class Etcd(Quorum):
    # Single requests use the JSON gateway. It takes base64, which any eight digits are.
    write = Call("POST", "/v3/kv/put", '{"key":"a2V5","value":"VALUE"}')
    read = Call("POST", "/v3/kv/range", '{"key":"a2V5"}')
    timers: tuple[str, ...] = ()

    def start(self, agents: int) -> None:
        addresses = free_addresses(6)
        self.masters, peers = addresses[:3], addresses[3:]
        members = ",".join(f"m{number}=http://{peer}" for number, peer in enumerate(peers))
        for number, (client, peer) in enumerate(zip(self.masters, peers, strict=True)):
            flags = [f"--name=m{number}", f"--data-dir={self.directory}/m{number}", *self.timers]
            flags += [f"--{use}-client-urls=http://{client}" for use in ("listen", "advertise")]
            flags += [f"--{use}-peer-urls=http://{peer}" for use in ("listen", "initial-advertise")]
            self.spawn(f"m{number}", [self.installation, *flags, f"--initial-cluster={members}"])
        wait_until("a leader", self.leader)

    def leader(self) -> str:
        for address in self.masters:
            status = request(address, "/v3/maintenance/status", "{}")
            if status.get("leader") == status["header"]["member_id"]:
                return address
        raise OSError("there is no leader")

    def version_of_key(self, address: str) -> int:
        return int(request(address, self.read.path, self.read.body)["kvs"][0]["version"])

    def grpc_rate(
        self, call: Call, address: str, clients: int, warm_up: int, seconds: int
    ) -> float:
        method = "Put" if call == self.write else "Range"
        message, body = MESSAGES[method], self.directory / "request"
        body.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
        command = ["h2load", f"--clients={clients}", "--max-concurrent-streams=1", f"--data={body}"]
        command += [f"--warm-up-time={warm_up}", f"--duration={seconds}"]
        command += ["--header=content-type: application/grpc", "--header=te: trailers"]
        command += [f"http://{address}/etcdserverpb.KV/{method}"]
        version, before = self.version_of_key(address), status_codes(address, method)
        output = subprocess.check_output(command, text=True, timeout=seconds + WAIT_TIMEOUT)
        summary = re.search(r" (\d+) succeeded, 0 failed, 0 errored", output)
        count = int(summary[1]) if summary else 0

        # A failed call also has the HTTP status 200, and h2load ignores the trailers. At its end,
        # it abandons one call of each client.
        codes = status_codes(address, method) - before
        if not 0 < count <= codes["OK"] or codes.total() - codes["OK"] > clients:
            raise RuntimeError(f"{method} requests failed; etcd reports {dict(codes)}:\n{output}")
        if method == "Put" and (stored := self.version_of_key(address) - version) < codes["OK"]:
            raise RuntimeError(f"etcd stored only {stored} of {codes['OK']} writes")
        return count / seconds


class TunedEtcd(Etcd):
    """It has Caprock's shortest election timeout, which is ten heartbeats as by default."""

    timers = ("--election-timeout=180", "--heartbeat-interval=18")


def status_codes(address: str, method: str) -> Counter[str]:
    """Returns how many calls of a method a member has answered with each gRPC status."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=WAIT_TIMEOUT) as response:
        metrics = response.read().decode()
    line = rf'grpc_server_handled_total{{grpc_code="(\w+)",grpc_method="{method}",.*}} (\S+)'
    return Counter({code: int(float(count)) for code, count in re.findall(line, metrics)})
