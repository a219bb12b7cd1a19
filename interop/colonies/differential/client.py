"""A minimal Colonies client that needs only the standard library."""

import base64
import hashlib
import http.client
import json
import socket
from collections import namedtuple

# The field, group order and generator of secp256k1.
FIELD = 2**256 - 2**32 - 977
ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
GENERATOR = (
    0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798,
    0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8,
)
TIMEOUT_SECS = 300

Response = namedtuple("Response", "status kind body")


def add_points(left, right):
    if left is None:
        return right
    if left == right:
        slope = 3 * left[0] ** 2 * pow(2 * left[1], -1, FIELD)
    else:
        slope = (right[1] - left[1]) * pow(right[0] - left[0], -1, FIELD)
    x = (slope**2 - left[0] - right[0]) % FIELD
    return x, (slope * (left[0] - x) - left[1]) % FIELD


class Key:
    """A throwaway key. It signs with a constant nonce, which is fast and reveals the key to any observer."""

    def __init__(self, secret):
        self.secret, point, power = secret, None, GENERATOR
        for bit in range(secret.bit_length()):
            if secret >> bit & 1:
                point = add_points(point, power)
            power = add_points(power, power)
        self.id = hashlib.sha3_256(f"04{point[0]:064x}{point[1]:064x}".encode()).hexdigest()

    def sign(self, payload):
        digest = int.from_bytes(hashlib.sha3_256(payload.encode()).digest(), "big")
        s = (digest + GENERATOR[0] * self.secret) % ORDER
        return f"{GENERATOR[0]:064x}{min(s, ORDER - s):064x}{int(s > ORDER // 2):02x}"


def envelope(kind, key, message):
    payload = base64.b64encode(json.dumps({**message, "msgtype": kind + "msg"}).encode()).decode()
    return json.dumps({"payloadtype": kind + "msg", "payload": payload, "signature": key.sign(payload)}).encode()


def decode(status, text):
    if not text:
        return Response(status, "", None)
    # After some errors, Colonies writes a second response.
    reply, _ = json.JSONDecoder().raw_decode(text.decode())
    return Response(status, reply["payloadtype"], json.loads(base64.b64decode(reply["payload"])))


class Server:
    def __init__(self, address):
        self.address = address

    def call(self, kind, key, message):
        connection = http.client.HTTPConnection(self.address, timeout=TIMEOUT_SECS)
        try:
            connection.request("POST", "/api", envelope(kind, key, message))
            response = connection.getresponse()
            return decode(response.status, response.read())
        finally:
            connection.close()

    def subscribe(self, kind, key, message):
        """Returns the frames of a subscription until it ends or fails: responses, or opcodes of other frames."""
        host, port = self.address.rsplit(":", 1)
        with socket.create_connection((host, int(port)), TIMEOUT_SECS) as connection:
            stream, body, frames = connection.makefile("rb"), envelope(kind, key, message), []
            connection.sendall(
                f"GET /pubsub HTTP/1.1\r\nHost: {self.address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode()
            )
            while stream.readline().strip():
                pass
            connection.sendall(b"\x81\xfe" + len(body).to_bytes(2, "big") + bytes(4) + body)
            while header := stream.read(2):
                extra = {126: 2, 127: 8}.get(header[1], 0)
                text = stream.read(int.from_bytes(stream.read(extra), "big") if extra else header[1])
                frames.append(decode(200, text) if header[0] == 0x81 else Response(header[0], "frame", None))
                # A subscription to a channel ends with an empty list, and its connection stays open.
                if frames[-1].kind in ("error", "frame") or not frames[-1].body:
                    break
            return frames
