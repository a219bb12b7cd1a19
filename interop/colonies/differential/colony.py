"""A colony that exists on both servers."""

import time

from client import Key, TIMEOUT_SECS
from compare import Mismatch

WAITING, RUNNING, SUCCESSFUL, FAILED, CANCELLED = range(5)


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECS
    while not condition():
        if time.monotonic() > deadline:
            raise Mismatch(f"timed out waiting until {description}")
        time.sleep(0.02)


class Colony:
    def __init__(self, pair, server_key, name, rng):
        self.pair, self.server_key, self.name, self.rng = pair, server_key, name, rng
        self.owner, self.user = self.new_key(), self.new_key()
        # The keys of the approved executors, by name.
        self.executors = {}
        pair.call("addcolony", server_key, colony={"colonyid": self.owner.id, "name": name})
        pair.call("adduser", self.owner, user={"colonyname": name, "userid": self.user.id, "name": "ann"})

    def new_key(self):
        return Key(self.rng.getrandbits(64) | 1 << 64)

    def ask(self, kind, key=None, /, **message):
        """Sends a call that names the colony, by default as its user."""
        return self.pair.call(kind, key or self.user, colonyname=self.name, **message)

    def add_executor(self, name, key=None, **fields):
        # Avoided: Colonies returns the logs of all colonies' executors that have a name.
        name, key = f"{self.name}-{name}", key or self.new_key()
        executor = {"executorid": key.id, "executorname": name, "executortype": "t", "colonyname": self.name, **fields}
        self.pair.call("addexecutor", self.owner, executor=executor)
        self.ask("approveexecutor", self.owner, executorname=name)
        self.executors[name] = key
        return key

    def spec(self, name="f", conditions=(), **fields):
        conditions = {"colonyname": self.name, "executortype": "t", **dict(conditions)}
        return {"nodename": name, "funcname": name, "maxexectime": -1, "conditions": conditions, **fields}

    def submit(self, **fields):
        return self.pair.call("submitfuncspec", self.user, spec=self.spec(**fields))["processid"]

    def assign(self, key, **offer):
        return self.ask("assignprocess", key, timeout=-1, **offer)

    def process(self, id):
        return self.pair.call("getprocess", self.user, processid=id)

    def remove(self):
        self.pair.call("removecolony", self.server_key, colonyname=self.name)
