"""Reads and writes the storage library's keys with Python's etcd3 client.

Usage: storage.py HOST:PORT FILE, where FILE has JSON with keys and values in hex: {"read": [...], "swap":
{key: [old, new], ...}, "write": {key: value, ...}, "prefix": "..."}. Prints {"read": {key: value}, "swapped": [...],
"prefix": {key: value}}.
"""

import json
import sys

import etcd3

host, port = sys.argv[1].rsplit(":", 1)
client = etcd3.client(host=host, port=int(port), timeout=30)
with open(sys.argv[2], encoding="utf-8") as file:
    request = json.load(file)
raw = bytes.fromhex


def value_of(key):
    value, _ = client.get(raw(key))
    return None if value is None else value.hex()


response = {"read": {key: value_of(key) for key in request["read"]}}
for key, value in request["write"].items():
    client.put(raw(key), raw(value))
response["swapped"] = [
    client.replace(raw(key), initial_value=raw(old), new_value=raw(new))
    for key, (old, new) in request["swap"].items()
]
found = client.get_prefix(raw(request["prefix"]), sort_order="ascend", sort_target="key")
response["prefix"] = {meta.key.hex(): value.hex() for value, meta in found}
json.dump(response, sys.stdout)
