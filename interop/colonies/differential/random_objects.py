"""Random calls about named objects: users, functions, crons, generators, files and blueprints."""

import json

from colony import WAITING, wait_until
from compare import Mismatch
from random_calls import UNKNOWN_ID, RandomCalls, weight

NAMES = ["b", "aa", "c", "ab"]
LABELS = ["/src", "/src/lib", "/srcx", "/data"]


class RandomObjectCalls(RandomCalls):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.crons, self.generators, self.files, self.snapshots = [], [], [], []
        # Avoided: Colonies ignores the sublabels of a label that has no file of its own.
        self.pair.call("addfile", self.user, file=self.file("/src", "permanent"))

    def file(self, label, name):
        reference = {"protocol": "s3", "s3object": {"server": "s", "port": 1, "object": f"o{next(self.numbers)}"}}
        return {"colonyname": self.name, "label": label, "name": name, "size": 3, "checksum": "x", "ref": reference}

    def note_started_workflow(self):
        newest = self.pair.send("getprocessgraphs", self.user, {"colonyname": self.name, "state": WAITING, "count": 1})
        ids = [graph["processgraphid"] for response in newest for graph in response.body or []]
        if len(ids) != 2 or not self.pair.bind(*ids):
            raise Mismatch(f"the servers did not both start a workflow: {ids}")
        nodes = self.pair.call("getprocessgraph", self.user, processgraphid=ids[0])["nodes"]
        self.graphs.append(ids[0])
        self.processes += [node["id"] for node in sorted(nodes, key=lambda node: node["data"]["label"])]

    @weight(2)
    def use_users(self):
        name, key = self.pick(NAMES), self.new_key()
        user = {"colonyname": self.name, "userid": key.id, "name": name, "email": "e", "phone": ""}
        if self.call("adduser", self.owner, user=user) and self.chance(50):
            self.ask("changeuserid", key, userid=self.pick([self.new_key().id, "short", ""]))
        self.ask_maybe("getuser", name=self.pick(NAMES))
        self.ask_maybe("getuserbyid", userid=self.pick([key.id, self.user.id]))
        self.ask_maybe("removeuser", self.owner, name=self.pick(NAMES))
        self.ask_maybe("getusers")

    @weight(0.5)
    def change_identities(self):
        owner, key = self.new_key(), self.new_key()
        self.ask("changecolonyid", self.owner, colonyid=owner.id)
        self.owner = owner
        # Avoided: in Colonies, an executor loses its running processes with its old key.
        name = f"{self.name}-idle"
        self.ask("changeexecutorid", self.add_executor("idle"), executorid=key.id)
        del self.executors[name]
        self.ask("getexecutor", key, executorname=name)
        self.pair.call("changeserverid", self.server_key, serverid=self.server_key.id)

    @weight(1)
    def use_locations(self):
        location = {"locationid": self.new_key().id, "name": self.pick(NAMES), "colonyname": self.name}
        self.call("addlocation", self.owner, location={**location, "description": "d", "long": 1.5, "lat": -2})
        self.ask_maybe("getlocation", name=self.pick(NAMES))
        self.ask_maybe("removelocation", self.owner, name=self.pick(NAMES))
        self.ask_maybe("getlocations")

    @weight(3)
    def use_functions(self):
        (name, key), function = self.executor(), self.pick("fg")
        registered = self.ask("getfunctions", executorname=name)
        if all(existing["funcname"] != function for existing in registered):
            fields = self.pick([{}, {"executortype": "x", "description": "d", "args": [{"name": "a", "type": "s"}]}])
            fields.update(executorname=self.pick([name] * 5 + ["nobody"]), colonyname=self.name, funcname=function)
            self.call("addfunction", self.pick([key] * 5 + [self.user]), fun=fields)
        elif self.chance(30):
            id = self.pick([min(registered, key=lambda existing: existing["funcname"])["functionid"], UNKNOWN_ID])
            self.call("removefunction", self.executor()[1], functionid=id)
        self.ask_maybe("getfunctions")

    @weight(3)
    def use_crons(self):
        schedules = [{"interval": 90000}, {"interval": -1, "cronexpression": "0 0 0 29 2 *"}]
        invalid = [{"interval": 0}, {"interval": -1, "cronexpression": "often"}, {**schedules[1], "random": True}]
        cron = {"colonyname": self.name, "name": self.pick(NAMES), **self.pick(schedules * 4 + invalid)}
        cron["workflowspec"] = json.dumps(self.random_workflow(has_one_leaf=True))
        if added := self.call("addcron", cron=cron):
            self.crons.append(added["cronid"])
        # Avoided: Colonies runs a cron before it authorizes the request.
        if self.pair.call("runcron", self.user, cronid=self.recent(self.crons)):
            self.note_started_workflow()
        self.call(self.pick(["getcron"] * 4 + ["removecron"]), cronid=self.recent(self.crons))
        self.ask_maybe("getcrons", count=self.pick([1000, 0, -1]))

    @weight(3)
    def use_generators(self):
        generator = {"colonyname": self.name, "name": self.pick(NAMES), "trigger": self.pick([1, 2, 3])}
        generator.update(timeout=self.pick([-1, 0, 90000]), workflowspec=json.dumps(self.random_workflow()))
        if added := self.call("addgenerator", generator=generator):
            self.generators.append(added["generatorid"])
        named = {"generatorid": self.recent(self.generators)}
        before = self.call("getgenerator", **named)
        # Avoided: the order of different arguments is up to PostgreSQL.
        if before and self.pair.call("packgenerator", self.user, **named, arg=before["name"][1:]) is not None:
            if before["queuesize"] + 1 == before["trigger"]:
                last_run = lambda: self.pair.original.call("getgenerator", self.user, named).body["lastrun"]
                wait_until("Colonies has run the generator", lambda: last_run() != before["lastrun"])
                self.note_started_workflow()
        self.call(self.pick(["getgenerator"] * 4 + ["removegenerator"]), **named)
        self.ask_maybe("resolvegenerator", generatorname=self.pick(NAMES))
        self.ask_maybe("getgenerators", count=self.pick([1000, 0, -1]))

    @weight(5)
    def use_files(self):
        if added := self.call("addfile", file=self.file(self.pick(LABELS), self.pick(NAMES))):
            self.files.append(added["fileid"])
        by_name = lambda: {"label": self.pick(LABELS), "name": self.pick(NAMES + [""])}
        selector = lambda: self.pick([{"fileid": self.recent(self.files)}, by_name()])
        self.ask_maybe("getfile", latest=self.chance(50), **selector())
        if self.chance(30):
            self.ask_maybe("removefile", **selector())
        self.ask_maybe("getfiles", label=self.pick(LABELS + ["/src/"]))
        self.ask_maybe("getfilelabels", name=self.pick(["", "/src", "/sr", "/data"]), exact=self.chance(50))

    @weight(2)
    def use_snapshots(self):
        if added := self.ask_maybe("createsnapshot", label=self.pick(LABELS) + self.pick(["", "/"]), name=self.pick(NAMES)):
            self.snapshots.append(added["snapshotid"])
        selector = lambda: self.pick([{"snapshotid": self.recent(self.snapshots)}, {"name": self.pick(NAMES + [""])}])
        self.ask_maybe("getsnapshot", **selector())
        if self.chance(40):
            self.ask_maybe(self.pick(["removesnapshot"] * 4 + ["removeallsnapshot"]), **selector())
        self.ask_maybe("getsnapshots")


class RandomBlueprintCalls(RandomObjectCalls):
    """Blueprints start crons that run after a minute, so each step removes the blueprints that it adds."""

    def blueprint(self, kind):
        metadata = {"name": self.pick(NAMES), "colonyname": self.name, "locationname": self.pick(["", "Lab"])}
        metadata.update(self.pick([{}, {"generation": 1}, {"labels": {"Key": "v"}}]))
        spec = self.pick([{"replicas": 1}, {"replicas": 2, "Env": {"A": None}}] * 3 + [{"replicas": "x"}, {}])
        return {"kind": kind, "metadata": metadata, "spec": spec, **self.pick([{}, {"status": {"Ready": 1}}])}

    @weight(1)
    def use_blueprints(self):
        # Avoided: Colonies finds the definition of a kind in any colony.
        kind, name = f"Kind-{self.name}", self.pick(NAMES)
        schema = {"type": "object", "properties": {"replicas": {"type": "number"}}, "required": ["replicas"]}
        spec = {"group": "g", "version": "v1", "scope": "Namespaced", "schema": schema}
        spec.update(names={"kind": kind, "plural": "k"}, handler={"executorType": "t", "functionName": "reconcile"})
        definition = {"metadata": {"name": name, "colonyname": self.name}, "spec": spec}
        for _ in range(2):
            self.pair.call("addblueprintdefinition", self.owner, blueprintdefinition=definition)
        self.ask_maybe("getblueprintdefinition", name=self.pick(NAMES))
        self.ask_maybe("getblueprintdefinitions")
        for _ in range(6):
            self.change_blueprint(kind)
        remove = lambda: self.pair.call("removeblueprintdefinition", self.owner, namespace=self.name, name=name)
        remove()
        for blueprint in NAMES:
            self.pair.call("removeblueprint", self.user, namespace=self.name, name=blueprint)
        self.ask("getcrons", count=1000)
        remove()

    def change_blueprint(self, kind):
        self.call("addblueprint", blueprint=self.blueprint(self.pick([kind] * 8 + ["", "Other"])))
        named = {"namespace": self.name, "name": self.pick(NAMES)}
        if stored := self.call("getblueprint", **named):
            # Avoided: moving a blueprint to another location leaves its cron behind.
            changed = {**self.blueprint(kind), "metadata": stored["metadata"]}
            self.call("updateblueprint", blueprint=changed, forcegeneration=self.chance(30))
            self.call("getblueprinthistory", blueprintid=stored["blueprintid"], limit=self.pick([0, 1]))
        self.ask_maybe("updateblueprintstatus", blueprintname=self.pick(NAMES), status={"Up": self.chance(50)})
        self.call("reconcileblueprint", **named, force=self.chance(30))
        filters = self.pick([{}, {"kind": kind}, {"kind": kind, "locationname": "LAB"}])
        self.call("getblueprints", namespace=self.name, **filters)
