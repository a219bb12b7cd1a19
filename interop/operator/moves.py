"""`cargo xtask moves`: runs the procedures of docs/moving-members.md with every server command.

An address is a *slot*, which stands for a range of ports. A node moves by starting in another slot.
"""

import json
import shutil
import urllib.request
import uuid
from functools import partial
from pathlib import Path

from sandbox import eventually, main, sh, start, stop

NODES = (1, 2, 3)


def client(slot):
    return 20000 + 10 * slot


def peer(slot):
    return client(slot) + 1


def url(port):
    return f"http://127.0.0.1:{port}"


def http(slot, path, body=None, method=None, **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(url(client(slot)) + path, body and body.encode(), headers, method=method)
    return urllib.request.urlopen(request, timeout=15).read().decode()


class Etcd:
    """A server command. `slots` maps each configured node to its slot, and `dir` holds the nodes' directories."""

    lists_members = True

    def command(self, node, slots, dir):
        members = ",".join(f"m{other}={url(peer(slot))}" for other, slot in slots.items())
        clients, peers = url(client(slots[node])), url(peer(slots[node]))
        return (
            f"quorate server --name m{node} --data-dir {dir}/{node} --initial-cluster {members} "
            f"--listen-client-urls {clients} --advertise-client-urls {clients} "
            f"--listen-peer-urls {peers} --initial-advertise-peer-urls {peers}"
        )

    def data_dir(self, node, dir):
        return Path(f"{dir}/{node}")

    def connect(self, slots):
        """Forms the cluster after the first start."""

    def write(self, slot, key):
        http(slot, "/v3/kv/put", json.dumps({"key": key, "value": key}))

    def has(self, slot, key):
        return key in http(slot, "/v3/kv/range", json.dumps({"key": key}))


class Native(Etcd):
    def command(self, node, slots, dir):
        members = ",".join(f"m{other}={url(peer(slot))}" for other, slot in slots.items())
        return (
            f"quorate start --name m{node} --data-dir {dir}/{node} --cluster-members {members} "
            f"--etcd3-listen {url(client(slots[node]))} --peer-listen {url(peer(slots[node]))}"
        )


class Colonies(Etcd):
    def command(self, node, slots, dir):
        members = ",".join(
            f"m{other}=127.0.0.1:{peer(slot)}:{peer(slot) + 1}:{peer(slot) + 2}" for other, slot in slots.items()
        )
        slot = slots[node]
        return (
            f"env COLONIES_SERVER_ID={'a' * 64} quorate colonies server start --insecure --etcdname m{node} "
            f"--etcdhost 127.0.0.1 --etcdclientport {client(slot)} --etcdpeerport {peer(slot)} "
            f"--relayport {peer(slot) + 1} --port {peer(slot) + 2} --etcddatadir {dir} --initial-cluster {members}"
        )

    def data_dir(self, node, dir):
        return Path(f"{dir}/m{node}.etcd")


class Etcd04(Etcd):
    lists_members = False

    def command(self, node, slots, dir):
        slot = slots[node]
        others = ",".join(f"127.0.0.1:{peer(other)}" for other in slots.values() if other != slot)
        is_first = node == 1 and not self.data_dir(node, dir).exists()
        peers = f"-peers {others}" if others and not is_first else ""
        return (
            f"quorate etcd2 -name m{node} -data-dir {dir}/{node} -addr 127.0.0.1:{client(slot)} "
            f"-peer-addr 127.0.0.1:{peer(slot)} -max-retry-attempts 100 -retry-interval 0.5 {peers}"
        )

    def write(self, slot, key):
        sh(f"curl -fsLm 15 -X PUT {url(client(slot))}/v2/keys/{key} -d value={key}")

    def has(self, slot, key):
        return key in http(slot, f"/v2/keys/{key}?quorum=true")


class Balsa(Etcd):
    lists_members = False

    def command(self, node, slots, dir):
        return (
            f"env RAFT_NODE_ID=m{node} RAFT_VOLUME_DIR={dir}/{node} HTTP_SERVER_PORT={client(slots[node])} "
            f"RAFT_SERVER_PORT={peer(slots[node])} quorate balsa"
        )

    def connect(self, slots):
        for node in list(slots)[1:]:
            eventually(http, slots[1], f"/join?nodeId=m{node}&raftPort={peer(slots[node])}")

    def write(self, slot, key):
        http(slot, f"/set?key={key}&value={key}&forward=true")

    def has(self, slot, key):
        return key in http(slot, f"/get?key={key}")


class EventStore(Etcd):
    def command(self, node, slots, dir):
        slot = slots[node]
        seeds = ",".join(f"127.0.0.1:{client(other)}" for other in slots.values() if other != slot)
        return (
            f"quorate eventstore --insecure --max-append-size 1048576 --db {dir}/{node} --http-port {client(slot)} "
            f"--int-tcp-port {peer(slot)} --cluster-size {len(slots)} {'--gossip-seed ' + seeds if seeds else ''}"
        )

    def write(self, slot, key):
        event = {"ES_EventType": key, "ES_EventId": str(uuid.uuid4()), "Content_Type": "application/json"}
        http(slot, f"/streams/{key}", json.dumps({"key": key}), **event)

    def has(self, slot, key):
        return key in http(slot, f"/streams/{key}/0", Accept="application/json")


class Cluster:
    def __init__(self, mode, dir, slots):
        self.mode, self.dir, self.slots, self.processes, self.keys = mode, dir, dict(slots), {}, []

    def start(self, *nodes):
        for node in nodes:
            with open(self.log(node), "w") as log:
                self.processes[node] = start(self.mode.command(node, self.slots, self.dir), stdout=log, stderr=log)

    def stop(self, *nodes):
        stop(*[self.processes.pop(node) for node in nodes])

    def log(self, node):
        return Path(f"{self.dir}-{node}-at-{self.slots[node]}.log")

    def check(self, *nodes):
        """Checks that each node accepts a write and has all earlier ones."""
        for node in nodes:
            key = f"key{len(self.keys):05}"
            eventually(self.mode.write, self.slots[node], key)
            self.keys.append(key)
            for key in self.keys:
                eventually(self.mode.has, self.slots[node], key)

    def status(self, node):
        return json.loads(sh(f"quorate status --json --endpoints {url(client(self.slots[node]))} 2>/dev/null || true"))

    def wait_for_voters(self, node):
        """Waits until all nodes vote at their current addresses, and returns the cluster ID."""

        def is_complete():
            voters = [member for member in self.status(node)["members"] if not member["is_learner"]]
            listed = sorted(member["peer_urls"][0] for member in voters)
            return listed == sorted(url(peer(slot)) for slot in self.slots.values())

        eventually(is_complete)
        return self.status(node)["cluster_id"]


def move_sole_member(mode):
    cluster = Cluster(mode, "sole", {1: 1})
    cluster.start(1)
    cluster.check(1)
    cluster_id = cluster.wait_for_voters(1)
    cluster.stop(1)
    mode.data_dir(1, "sole").rename(mode.data_dir(2, "sole"))
    cluster.slots = {2: 2}
    cluster.start(2)
    cluster.check(2)
    assert cluster.wait_for_voters(2) == cluster_id
    cluster.stop(2)


def move_in_turn(cluster):
    for node in NODES:
        cluster.stop(node)
        cluster.slots[node] += 10
        cluster.start(node)
        cluster.check(node)
        cluster.wait_for_voters(node)


def move_at_once(cluster):
    cluster.stop(*NODES)
    cluster.slots = {node: slot + 10 for node, slot in cluster.slots.items()}
    cluster.start(*NODES)
    for node in NODES:
        eventually(lambda: "confirm the move" in cluster.log(node).read_text())
    peers = "" if type(cluster.mode) is not Balsa else "\n".join(url(peer(slot)) for slot in cluster.slots.values())
    confirmations = [cluster.mode.data_dir(node, cluster.dir) / "moved" for node in NODES]
    for confirmation in confirmations:
        confirmation.write_text(peers)
    cluster.check(*NODES)
    eventually(lambda: not any(confirmation.exists() for confirmation in confirmations))


def copy_volume(original, dir, slots):
    copy = Cluster(original.mode, dir, slots)
    copy.keys = list(original.keys)
    for node in slots:
        shutil.copytree(original.mode.data_dir(1, original.dir), original.mode.data_dir(node, dir))
    return copy


def run(mode):
    move_sole_member(mode)
    cluster = Cluster(mode, "cluster", {node: node for node in NODES})
    cluster.start(*NODES)
    mode.connect(cluster.slots)
    cluster.check(*NODES)
    cluster_id = cluster.wait_for_voters(1)
    move_in_turn(cluster)
    move_at_once(cluster)
    assert cluster.wait_for_voters(1) == cluster_id
    if not mode.lists_members:
        return
    # The copies start while the member that they come from is down and its cluster is running.
    cluster.stop(1)
    copies = [copy_volume(cluster, "restored", {node: 40 + node for node in NODES})]
    if isinstance(mode, EventStore):
        copies.append(copy_volume(cluster, "alone", {1: 50}))
        (mode.data_dir(1, "alone") / "copied").touch()
    else:
        for node in NODES:
            (mode.data_dir(node, "restored") / "copied").touch()
    for copy in copies:
        copy.start(*copy.slots)
        copy.check(*copy.slots)
        assert copy.wait_for_voters(1) != cluster_id
        copy.stop(*copy.slots)
    cluster.start(1)
    cluster.check(*NODES)
    assert cluster.wait_for_voters(1) == cluster_id


MODES = {
    "server": Etcd,
    "start": Native,
    "colonies": Colonies,
    "etcd2": Etcd04,
    "balsa": Balsa,
    "eventstore": EventStore,
}
main({name: partial(run, mode()) for name, mode in MODES.items()})
