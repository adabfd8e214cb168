"""Talks to its agent like MesosExecutorDriver, which is no longer available in any package.

Its task runs until it is killed. It returns messages with the prefix "echo ". It identifies fields
by their numbers, and shares no definition with Caprock.
"""

import http.client
import http.server
import os
import struct
import time
import uuid

RUNNING, KILLED = 1, 4
AGENT, ADDRESS = os.environ["MESOS_SLAVE_PID"].split("@")
unacknowledged = {}


def varint(number):
    rest = number >> 7
    return bytes([number & 127 | 128]) + varint(rest) if rest else bytes([number])


def field(number, data):
    return varint(number << 3 | 2) + varint(len(data)) + data


def fields(data):
    """Returns the length-delimited fields of a protobuf message."""
    found = {}
    while data and data[0] & 7 == 2:
        end = next(at for at in range(1, 6) if data[at] < 128) + 1
        length = sum((byte & 127) << 7 * at for at, byte in enumerate(data[1:end]))
        found[data[0] >> 3], data = data[end : end + length], data[end + length :]
    return found


def own(number, kind):
    return field(number, field(1, os.environ[f"MESOS_{kind}_ID"].encode()))


def send(name, body):
    connection = http.client.HTTPConnection(ADDRESS)
    headers = {"Libprocess-From": f"executor(1)@127.0.0.1:{server.server_port}"}
    connection.request("POST", f"/{AGENT}/mesos.internal.{name}Message", body, headers)
    connection.getresponse().read()


def tell(data):
    whose = own(1, "SLAVE") + own(2, "FRAMEWORK") + own(3, "EXECUTOR")
    send("ExecutorToFramework", whose + field(4, data))


def report(task, state):
    key, now = uuid.uuid4().bytes, struct.pack("<Bd", 5 << 3 | 1, time.time())
    whose = own(1, "FRAMEWORK") + own(2, "EXECUTOR") + own(3, "SLAVE")
    status = field(1, task) + bytes([2 << 3, state]) + own(5, "SLAVE") + field(11, key)
    update = unacknowledged[key] = whose + field(4, status) + now + field(6, key)
    pid = f"executor(1)@127.0.0.1:{server.server_port}".encode()
    send("StatusUpdate", field(1, update) + field(2, pid))


def take(name, message):
    if name == "RunTask":
        report(fields(message[4])[2], RUNNING)
    elif name == "KillTask":
        report(message[2], KILLED)
    elif name == "StatusUpdateAcknowledgement":
        unacknowledged.pop(message[4], None)
        tell(b"acknowledged")
    elif name == "FrameworkToExecutor":
        tell(b"echo " + message[4])
    elif name == "ReconnectExecutor":
        updates = b"".join(field(4, update) for update in unacknowledged.values())
        send("ReregisterExecutor", own(1, "EXECUTOR") + own(2, "FRAMEWORK") + updates)
    elif name == "ShutdownExecutor":
        os._exit(0)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "Transfer-Encoding" in self.headers:
            while length := int(self.rfile.readline(), 16):
                body += self.rfile.read(length + 2)[:-2]
            self.rfile.readline()
        self.wfile.write(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")
        take(self.path.rsplit(".", 1)[1].removesuffix("Message"), fields(body))


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
send("RegisterExecutor", own(1, "FRAMEWORK") + own(2, "EXECUTOR"))
server.serve_forever()
