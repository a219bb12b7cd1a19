"""`cargo xtask packages`: tests the output of `cargo xtask dist`. It requires an amd64 machine.

The cases follow docs/installation.md and docs/production-setup.md.
"""

import json
import time
from pathlib import Path

from machines import GATEWAY, Machine, bootstrap, container, network
from page import Page
from sandbox import (
    API_SERVER_IS_READY,
    PACKAGES,
    api_server_flags,
    certificate,
    eventually,
    main,
    sh,
    start,
    stop,
)

DOMAIN = "store-members.default.svc.cluster.local"


def archives():
    """Each architecture's binary serves requests over TLS and reads the data that the previous one wrote."""
    certificate("member.pem", "member.key", "DNS:localhost")
    paths = sorted(PACKAGES.glob("*.tar.gz"))
    assert paths
    for count, archive in enumerate(paths, 1):
        name = archive.name.removesuffix(".tar.gz")
        assert "INTERP" not in sh(f"tar -xf {archive}; readelf -l {name}/bin/quorate"), (
            "the binary must be static"
        )
        components = {
            part["name"] for part in json.loads((PACKAGES / f"{name}.cdx.json").read_text())["components"]
        }
        assert {"raft", "ring", "glibc"} <= components and "proptest" not in components
        quorate = ("qemu-aarch64 " if name.endswith("arm64") else "") + f"{name}/bin/quorate"
        member = start(
            f"{quorate} server --{{listen,advertise}}-client-urls=https://localhost:2379 "
            "--cert-file member.pem --key-file member.key"
        )
        ctl = f"{quorate} ctl --endpoints localhost:2379 --cacert ca.pem --dial-timeout 60s --command-timeout 60s"
        eventually(sh, f"{ctl} put {name} served")
        assert sh(f"{ctl} get quorate --prefix").count("served") == count
        stop(member)
        assert member.returncode == 0
        print(f"note: {name}")


def newer_package(directory):
    """Repackages the same binary with a higher version number, as `directory`/newer.deb."""
    sh(f"""dpkg-deb -R {PACKAGES}/*_amd64.deb newer; sed -i '/^Version/s/$/+1/' newer/DEBIAN/control
        dpkg-deb -Znone -b newer {directory}/newer.deb""")


def deb():
    """The Debian package can be installed, upgraded, removed and purged without losing data."""
    network(1)
    m1 = Machine(1)
    sh(f"cp {PACKAGES}/{{*amd64*,SHA256SUMS}} m1/root")
    newer_package("m1/root")
    page = Page("docs/installation.md", m1.prefix)
    page.run("sha256sum", expect="Quorate Version")
    page.run("apt-get install", 1)
    assert (
        m1("dpkg --verify quorate; ls /var/lib/quorate; systemctl show -P ActiveState quorate")
        == "inactive\n"
    )
    page.run("systemctl enable", expect="became leader")
    m1(
        "zgrep -q prefix /usr/share/man/man1/quorate-ctl-get.1.gz; "
        ". /usr/share/bash-completion/completions/quorate; complete -p quorate"
    )
    # This name is not in /etc/hosts. The static binary must not load the machine's NSS module `myhostname`
    # to resolve it.
    assert "status 1\n" in m1(
        "getent hosts a.localhost; quorate ctl --endpoints a.localhost:2379 get a || echo status $?"
    )
    pid, read_key = "systemctl show -P MainPID quorate", "quorate ctl get greeting | grep hello"
    assert m1(f"stat -c %U /proc/$({pid})") == "quorate\n"
    m1(f"kill -9 $({pid})")
    eventually(m1, read_key)
    m1(
        "cd /var/backups/quorate; touch -d '9 days ago' 20200101T000000Z.backup mine.backup; "
        "systemctl start quorate-backup"
    )
    new, mine = m1("ls /var/backups/quorate").split()
    assert not new.startswith("2020") and mine == "mine.backup"
    exposed = 'bind = "0.0.0.0"\nhost = "m1"\ninsecure = { allow_plaintext = true, allow_unauthenticated = true }'
    before = m1(f"echo '{exposed}' >> /etc/quorate/quorate.toml; {pid}")
    m1(f"apt-get install -y ./newer.deb; systemctl is-active quorate; {read_key}")
    assert m1(pid) != before
    warnings = m1("journalctl --sync; journalctl -u quorate -p warning")
    assert "without TLS" in warnings and "became leader" not in warnings
    # An invalid configuration is reported once, and not retried.
    m1("echo 'nmae = 1' >> /etc/quorate/quorate.toml; ! systemctl restart quorate")
    assert m1("systemctl show -P ActiveState quorate") == "failed\n"
    assert "did you mean name?" in m1("journalctl --sync; journalctl -u quorate")
    m1("sed -i /nmae/d /etc/quorate/quorate.toml; systemctl start quorate")
    m1(
        "apt-get remove -y quorate; test ! -e /usr/bin/quorate; test -e /etc/quorate/quorate.toml; "
        "! systemctl is-active quorate"
    )
    m1("apt-get purge -y quorate")
    assert m1("find /etc -name '*quorate*'") == ""
    m1(f"apt-get install -y ./newer.deb; systemctl start quorate; {read_key}")
    m1("systemctl stop quorate; apt-get install -y --reinstall ./newer.deb; ! systemctl is-active quorate")
    m1(
        "sed -n 's/^# *COMMAND=eventstore/COMMAND=eventstore/p' /etc/quorate/quorate.env > line; "
        "cat line >> /etc/quorate/quorate.env"
    )
    m1("systemctl start quorate")
    m1("quorate backup events.backup --from http://admin:changeit@127.0.0.1:2113")


def production_setup():
    """The production guide works on three machines, through a reboot, an upgrade and a restore."""
    network(3)
    m1, m2, m3 = map(Machine, (1, 2, 3))
    sh(f"cp {PACKAGES}/*.deb m1/root")
    page, start_time = Page("docs/production-setup.md", m1.prefix), time.monotonic()
    for substring, expected in (
        ("apt-get update", "problems: 0"),
        ("quorate init --apis", "Wrote the files"),
        ("scp -p", "leader"),
        ("umask", "OK"),
        ("backup.env", ""),
        ("prometheus.yml", ""),
        ("systemctl stop", "hello"),
    ):
        page.run(substring, expect=expected)
    print(f"note: the seven steps took {time.monotonic() - start_time:.0f} s")
    page.type("! quorate ctl --endpoints m1:2379 --cacert quorate-cluster/ca.pem get app/greeting")
    page.type("! quorate ctl $app put other 1")
    events = "curl --cacert quorate-cluster/ca.pem https://m2:2113/streams/%24all -H Accept:application/json"
    page.type(f"! {events} && {events} -u root:$(cat quorate-cluster/root.password)")
    page.wait("""curl m1:9090/api/v1/query -d 'query=sum(etcd_server_has_leader)' | grep '"3"'""")
    page.type("curl http://m1:9090/classic/alerts | grep QuorateNoQuorum")
    page.type("curl --cacert quorate-cluster/ca.pem https://m2:2384/ | grep -i '<title>'")
    m2.reboot()
    eventually(m2, "systemctl is-active quorate; systemctl is-active quorate-backup.timer")
    newer_package("m3/root")
    m3("apt-get install -y ./newer.deb; systemctl is-active quorate")
    page.run("rm -rf /var/lib/quorate/data")
    page.wait("quorate ctl --context cluster --endpoints m3:2379 get app/greeting | grep hello")
    page.run("m2.old")
    page.type("quorate ctl $app put app/later undone")
    for machine in (m2, m3):
        machine("systemctl stop quorate")
    page.wait("(! quorate doctor cluster) | grep -cE 'PROBLEM +(quorum|endpoint)' | grep 3")
    assert "undone" not in page.run("backup=", expect="hello")
    page.wait("quorate doctor cluster")
    page.finish()


def unpack_image():
    sh(f"cp {PACKAGES}/*-{{image.tar,chart.tgz}} .")
    Page("docs/installation.md").run("skopeo copy", replace={"docker://registry.example.com/": "oci:"})
    sh("skopeo copy oci:quorate oci:ours:one; umoci unpack --image ours:one bundle")


def image():
    """The container keeps its data in the volume across a restart."""
    network(1)
    unpack_image()
    # Initialise the volume from the image, as a container engine does.
    sh("cp -a bundle/rootfs/var/lib/quorate volume; echo 127.0.0.1 localhost > hosts")
    for command in ("put a kept", "get a | grep kept"):
        member = container("alone", 1, mounts={"/var/lib/quorate": "volume", "/etc/hosts": "hosts"})
        eventually(sh, "curl -fs 10.0.0.1:2379/health")
        sh(f"runc exec alone quorate ctl {command}")
        stop(member)
        assert member.returncode == 0


def eventstore_image():
    """The container takes the official image's options, and uses a volume at Event Store's former path."""
    network(1)
    sh(f"skopeo copy oci-archive:$(ls {PACKAGES}/*-image-eventstore.tar) oci:ours:one")
    sh("umoci unpack --image ours:one bundle; cp -a bundle/rootfs/var/lib/eventstore volume")
    append = "-d 4711 -H Content-Type:application/json -H ES-EventType:Counted 10.0.0.1:2113/streams/s"
    for request in (append, "-H Accept:application/json 10.0.0.1:2113/streams/s/0 | grep 4711"):
        variables = ["EVENTSTORE_ENABLE_EXTERNAL_TCP=true", "KURRENTDB_RUN_PROJECTIONS=All"]
        node = container("alone", 1, ["--insecure"], variables, {"/var/lib/eventstore": "volume"})
        eventually(sh, "runc exec alone kurrentd --health-check")
        sh(f"curl -fs {request}")
        assert "<title>Quorate" in sh("curl -fsL 10.0.0.1:2113/web/index.html")
        stop(node)
        assert node.returncode == 0


def kubectl_get(resource):
    return json.loads(sh(f"kubectl get -o json {resource} 2>/dev/null"))


def pod(ordinal, n):
    """Creates and starts a pod at 10.0.0.n, in place of the StatefulSet controller and the kubelet."""
    name, stateful_set = f"store-{ordinal}", kubectl_get("statefulset store")["spec"]
    spec, claim = stateful_set["template"]["spec"], f"data-{name}"
    spec["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": claim}})
    for kind, object_name, object_spec in (
        ("PersistentVolumeClaim", claim, stateful_set["volumeClaimTemplates"][0]["spec"]),
        ("Pod", name, spec),
    ):
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": object_name}, "spec": object_spec}
        sh(f"kubectl get {kind} {object_name} || kubectl create -f -", input=json.dumps(manifest))
    sh(f"install -d -m 2775 -g {spec['securityContext']['fsGroup']} {claim}")
    Path("names", name).write_text(
        f"10.0.0.{n} {name}.{stateful_set['serviceName']}.default.svc.cluster.local\n"
    )
    sh("kill -HUP $(cat dns.pid)")
    [container_spec] = spec["containers"]
    variables = kubectl_get("configmap " + container_spec["envFrom"][0]["configMapRef"]["name"])["data"]
    variables.update(
        {
            variable["name"]: variable.get("value", name).replace("$(POD)", name)
            for variable in container_spec["env"]
        }
    )
    mounts = {
        mount["mountPath"]: {"data": claim, "tls": "secret", "root-password": "root-secret"}[mount["name"]]
        for mount in container_spec["volumeMounts"]
    }
    running = container(
        name,
        n,
        [argument.replace("$(POD)", name) for argument in container_spec["args"]],
        map("=".join, variables.items()),
        {**mounts, "/etc/resolv.conf": "resolv.conf"},
    )
    ports = {port["name"]: port["containerPort"] for port in container_spec["ports"]}
    probes = [
        container_spec[probe]["httpGet"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")
    ]
    running.startup_probe, running.liveness_probe, running.readiness_probe = (
        f"curl -fsm 5 10.0.0.{n}:{ports[probe['port']]}{probe['path']}" for probe in probes
    )
    return running


def start_control_plane():
    """Starts a Kubernetes API server, backed by Quorate, and a DNS server for the pods' names."""
    start("bundle/rootfs/usr/bin/quorate server --log-level error")
    start(f"kube-apiserver --etcd-servers http://127.0.0.1:2379 {api_server_flags()} 2> api.log")
    eventually(sh, API_SERVER_IS_READY)
    sh(f"""kubectl config set-cluster c --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials u --token admin; kubectl config set-context x --cluster c --user u; kubectl config use-context x
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted; kubectl create serviceaccount default
        mkdir names; echo nameserver {GATEWAY} > resolv.conf
        dnsmasq -C /dev/null --user=root --no-resolv --no-hosts --local=/local/ --addn-hosts=$PWD/names --pid-file=$PWD/dns.pid""")


def chart():
    """The chart's cluster survives a change of pod address and the replacement of a lost volume."""
    network(4)
    unpack_image()
    start_control_plane()
    certificate("tls.crt", "tls.key", f"DNS:store,DNS:*.{DOMAIN}")
    sh("cp ca.pem ca.crt; install -Dm 644 -t secret tls.crt tls.key ca.crt")
    sh("echo secret > password; install -Dm 644 -t root-secret password")
    assert "insecure=true" in sh("! helm template plain *.tgz --set image.repository=q")
    sh(
        "helm lint --strict *.tgz --set image.repository=q,insecure=true; "
        "helm template plain *.tgz --set image.repository=q,insecure=true | kubectl create -f -"
    )
    page = Page("docs/installation.md")
    page.run("create secret", expect="deployed")
    assert "cannot be changed" in sh("! helm upgrade store *.tgz --reuse-values --set members=5")
    first = pod(0, 1)
    eventually(sh, f"{first.startup_probe}; {first.liveness_probe}; ! {first.readiness_probe}")
    second, third = pod(1, 2), pod(2, 3)
    eventually(sh, f"{first.readiness_probe}; {second.readiness_probe}; {third.readiness_probe}")
    sh("runc exec store-0 quorate ctl put a kept")
    # A pod restarts at a new address while there is no quorum.
    stop(first, second, third)
    second = pod(1, 4)
    eventually(sh, f"{second.startup_probe}; {second.liveness_probe}")
    first = pod(0, 1)
    eventually(sh, second.readiness_probe)
    sh("rm -r data-store-2")
    assert pod(2, 3).wait(240) == 1, "a member that lost its volume must be rejected"
    page.run("clusterState=existing", replace={"kubectl exec store-0 --": "runc exec store-0"})
    sh("rm -r data-store-2")
    eventually(sh, pod(2, 2).readiness_probe)
    stop(first)
    eventually(sh, "runc exec store-2 quorate ctl get a | grep kept")


def prepare(selected):
    if {"deb", "production_setup"} & set(selected):
        bootstrap()


main(
    {case.__name__: case for case in (archives, deb, production_setup, image, eventstore_image, chart)},
    prepare,
    with_cgroup=True,
)
