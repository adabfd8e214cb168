"""Servers and clients for the protocols that must pass through a proxy.

    routed.py serve-http|serve-https|serve-grpc PORT
    routed.py get|streams|call HOST:PORT [CA_FILE]

A client asks for shop.example.com, over TLS if it has a CA, and fails on a wrong response.
"""

import base64
import concurrent.futures
import hashlib
import socket
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

HOST = "shop.example.com"
QUIET_SECONDS = 2.5
# The constant of the handshake in RFC 6455.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
# A text frame with an empty mask.
FRAME = b"\x81\x84\0\0\0\0ping"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def start(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def do_GET(self):
        self.close_connection = self.path != "/"
        if self.path == "/socket":
            digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode())
            proof = base64.b64encode(digest.digest()).decode()
            upgrade = {"Upgrade": "websocket", "Connection": "Upgrade"}
            self.start(101, {**upgrade, "Sec-WebSocket-Accept": proof})
            self.wfile.write(b"\x81\x04" + self.rfile.read(len(FRAME))[6:])
        elif self.path == "/events":
            self.start(200, {"Content-Type": "text/event-stream"})
            self.wfile.write(b"data: first\n\n")
            time.sleep(QUIET_SECONDS)
            self.wfile.write(b"data: second\n\n")
            # The stream stays open, so the events arrive only if the proxy does not buffer them.
            self.rfile.read(1)
        else:
            self.start(200, {"Content-Length": "5"})
            self.wfile.write(b"hello")


def serve_http(port, key=None):
    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
    if key:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(key)
        server.socket = context.wrap_socket(
            server.socket, server_side=True, do_handshake_on_connect=False
        )
    server.serve_forever()


def serve_grpc(port):
    import grpc

    server = grpc.server(concurrent.futures.ThreadPoolExecutor(4))
    echo = grpc.stream_stream_rpc_method_handler(lambda messages, _: (it for it in messages))
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Shop", {"Echo": echo})])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def call(address, ca=None):
    import grpc

    options = [("grpc.default_authority", HOST), ("grpc.enable_http_proxy", 0)]
    if ca:
        with open(ca, "rb") as file:
            credentials = grpc.ssl_channel_credentials(file.read())
        options.append(("grpc.ssl_target_name_override", HOST))
        channel = grpc.secure_channel(address, credentials, options)
    else:
        channel = grpc.insecure_channel(address, options)
    replies = list(channel.stream_stream("/Shop/Echo")(iter([b"a", b"b"]), timeout=30))
    assert replies == [b"a", b"b"], replies


def request(address, ca, path, headers=""):
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), 30)
    if ca:
        context = ssl.create_default_context(cafile=ca)
        connection = context.wrap_socket(connection, server_hostname=HOST)
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}\r\n".encode())
    return connection


def expect(connection, text):
    received = b""
    while text not in received:
        data = connection.recv(1)
        assert data, f"closed before {text!r}, after {received!r}"
        received += data


def get(address, ca=None):
    expect(request(address, ca, "/", "Connection: close\r\n"), b"hello")


def streams(address, ca=None):
    """Keeps a WebSocket quiet between two events of a stream."""
    upgrade = (
        "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    )
    websocket = request(address, ca, "/socket", upgrade)
    expect(websocket, b" 101 ")
    events = request(address, ca, "/events")
    expect(events, b"data: first")
    expect(events, b"data: second")
    websocket.sendall(FRAME)
    expect(websocket, b"\x81\x04ping")


if __name__ == "__main__":
    COMMANDS = {
        "serve-http": serve_http,
        "serve-https": lambda port: serve_http(port, "key.pem"),
        "serve-grpc": serve_grpc,
        "get": get,
        "streams": streams,
        "call": call,
    }
    COMMANDS[sys.argv[1]](*sys.argv[2:])
