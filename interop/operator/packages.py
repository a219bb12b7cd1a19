"""`cargo xtask packages`: what `cargo xtask dist` made, used as docs/packages.md and docs/ten-minutes.md say. For amd64 machines."""

import json
import time
from pathlib import Path

from machines import GATEWAY, Machine, bootstrap, container, network
from page import Page
from sandbox import API_SERVER_IS_READY, PACKAGES, api_server_flags, certificate, eventually, main, sh, start, stop

DOMAIN = "store-members.default.svc.cluster.local"


def archives():
    """The binary of each architecture serves with TLS, and goes on with the data of the one before."""
    certificate("member.pem", "member.key", "DNS:localhost")
    found = sorted(PACKAGES.glob("*.tar.gz"))
    assert found
    for count, archive in enumerate(found, 1):
        name = archive.name.removesuffix(".tar.gz")
        assert "INTERP" not in sh(f"tar -xf {archive}; readelf -l {name}/bin/quorate"), "it is static"
        inside = {part["name"] for part in json.loads((PACKAGES / f"{name}.cdx.json").read_text())["components"]}
        assert {"raft", "ring", "glibc"} <= inside and "proptest" not in inside
        quorate = ("qemu-aarch64 " if name.endswith("arm64") else "") + f"{name}/bin/quorate"
        member = start(f"{quorate} server --{{listen,advertise}}-client-urls=https://localhost:2379 --cert-file member.pem --key-file member.key")
        ctl = f"{quorate} ctl --endpoints localhost:2379 --cacert ca.pem --dial-timeout 60s --command-timeout 60s"
        eventually(sh, f"{ctl} put {name} served")
        assert sh(f"{ctl} get quorate --prefix").count("served") == count
        stop(member)
        assert member.returncode == 0
        print(f"note: {name}")


def newer_package(folder):
    """The same binary, as a later version."""
    sh(f"""dpkg-deb -R {PACKAGES}/*_amd64.deb newer; sed -i '/^Version/s/$/+1/' newer/DEBIAN/control
        dpkg-deb -Znone -b newer {folder}/newer.deb""")


def deb():
    network(1)
    m1 = Machine(1)
    sh(f"cp {PACKAGES}/{{*amd64*,SHA256SUMS}} m1/root")
    newer_package("m1/root")
    page = Page("docs/packages.md", m1.within)
    page.run("sha256sum", says="Quorate Version")
    page.run("apt-get install", 1)
    assert m1("dpkg --verify quorate; ls /var/lib/quorate; systemctl show -P ActiveState quorate") == "inactive\n"
    page.run("systemctl enable", says="this member leads")
    m1("zgrep -q prefix /usr/share/man/man1/quorate-ctl-get.1.gz; . /usr/share/bash-completion/completions/quorate; complete -p quorate")
    # A name that no file has would make glibc load this machine's module `myhostname`, which knows it.
    assert "status 1\n" in m1("getent hosts a.localhost; quorate ctl --endpoints a.localhost:2379 get a || echo status $?")
    pid, kept = "systemctl show -P MainPID quorate", "quorate ctl get greeting | grep hello"
    assert m1(f"stat -c %U /proc/$({pid})") == "quorate\n"
    m1(f"kill -9 $({pid})")
    eventually(m1, kept)
    m1("cd /var/backups/quorate; touch -d '9 days ago' 20200101T000000Z.backup mine.backup; systemctl start quorate-backup")
    new, mine = m1("ls /var/backups/quorate").split()
    assert not new.startswith("2020") and mine == "mine.backup"
    before = m1(f"echo ETCD_MISSPELT=1 >> /etc/quorate/quorate.env; {pid}")
    m1(f"apt-get install -y ./newer.deb; systemctl is-active quorate; {kept}")
    assert m1(pid) != before
    warnings = m1("journalctl --sync; journalctl -u quorate -p warning")
    assert "ETCD_MISSPELT" in warnings and "leads" not in warnings
    m1("apt-get remove -y quorate; test ! -e /usr/bin/quorate; test -e /etc/quorate/quorate.env; ! systemctl is-active quorate")
    m1("apt-get purge -y quorate")
    assert m1("find /etc -name '*quorate*'") == ""
    m1(f"apt-get install -y ./newer.deb; systemctl start quorate; {kept}")
    m1("systemctl stop quorate; apt-get install -y --reinstall ./newer.deb; ! systemctl is-active quorate")
    m1("sed -n 's/^# *COMMAND=eventstore/COMMAND=eventstore/p' /etc/quorate/quorate.env > line; cat line >> /etc/quorate/quorate.env")
    m1("systemctl start quorate")
    m1("quorate backup events.backup --from http://127.0.0.1:2113")


def walk():
    network(3)
    m1, m2, m3 = map(Machine, (1, 2, 3))
    sh(f"cp {PACKAGES}/*.deb m1/root")
    page, began = Page("docs/ten-minutes.md", m1.within), time.monotonic()
    for words, says in (("apt-get update", "problems: 0"), ("openssl req", ""), ("ETCD_NAME", "True"), ("umask", "OK"),
                        ("BACKUP_FROM", ""), ("prometheus.yml", ""), ("systemctl stop", "hello")):
        page.run(words, says=says)
    print(f"note: the seven steps took {time.monotonic() - began:.0f} s")
    page.type("! quorate ctl get app/greeting")
    page.type("! quorate ctl --user $app put other 1")
    page.wait("""curl m1:9090/api/v1/query -d 'query=sum(etcd_server_has_leader)' | grep '"3"'""")
    page.type("curl http://m1:9090/classic/alerts | grep QuorateNoQuorum")
    page.type("curl --cacert ca.pem https://m2:2384/ | grep -i '<title>'")
    m2.reboot()
    eventually(m2, "systemctl is-active quorate; systemctl is-active quorate-backup.timer")
    newer_package("m3/root")
    m3("apt-get install -y ./newer.deb; systemctl is-active quorate")
    page.type("quorate ctl --user $app put app/later undone")
    for machine in (m2, m3):
        machine("systemctl stop quorate")
    page.wait("(! quorate doctor cluster --user $root) | grep -cE 'PROBLEM +(quorum|endpoint)' | grep 3")
    assert "undone" not in page.run("backup=", says="hello")
    page.wait("quorate doctor cluster --user $root")
    page.finish()


def unpack_image():
    sh(f"cp {PACKAGES}/*-{{image.tar,chart.tgz}} .")
    Page("docs/packages.md").run("skopeo copy", fill={"docker://registry.example.com/": "oci:"})
    sh("skopeo copy oci:quorate oci:ours:one; umoci unpack --image ours:one bundle")


def image():
    network(1)
    unpack_image()
    # As an engine does.
    sh("cp -a bundle/rootfs/var/lib/quorate volume; echo 127.0.0.1 localhost > hosts")
    for command in ("put a kept", "get a | grep kept"):
        member = container("alone", 1, mounts={"/var/lib/quorate": "volume", "/etc/hosts": "hosts"})
        eventually(sh, "curl -fs 10.0.0.1:2379/health")
        sh(f"runc exec alone quorate ctl {command}")
        stop(member)
        assert member.returncode == 0


def kubectl_get(what):
    return json.loads(sh(f"kubectl get -o json {what} 2>/dev/null"))


def pod(ordinal, n):
    """Does for a pod what controller and kubelet would, at the address 10.0.0.n."""
    name, of_set = f"store-{ordinal}", kubectl_get("statefulset store")["spec"]
    spec, claim = of_set["template"]["spec"], f"data-{name}"
    spec.setdefault("volumes", []).append({"name": "data", "persistentVolumeClaim": {"claimName": claim}})
    for kind, called, what in (("PersistentVolumeClaim", claim, of_set["volumeClaimTemplates"][0]["spec"]), ("Pod", name, spec)):
        made = {"apiVersion": "v1", "kind": kind, "metadata": {"name": called}, "spec": what}
        sh(f"kubectl get {kind} {called} || kubectl create -f -", input=json.dumps(made))
    sh(f"install -d -m 2775 -g {spec['securityContext']['fsGroup']} {claim}")
    Path("names", name).write_text(f"10.0.0.{n} {name}.{of_set['serviceName']}.default.svc.cluster.local\n")
    sh("kill -HUP $(cat dns.pid)")
    [one] = spec["containers"]
    variables = kubectl_get("configmap " + one["envFrom"][0]["configMapRef"]["name"])["data"]
    variables.update({variable["name"]: variable.get("value", name).replace("$(POD)", name) for variable in one["env"]})
    mounts = {mount["mountPath"]: {"data": claim, "tls": "secret"}[mount["name"]] for mount in one["volumeMounts"]}
    running = container(name, n, [word.replace("$(POD)", name) for word in one["args"]], map("=".join, variables.items()),
                        {**mounts, "/etc/resolv.conf": "resolv.conf"})
    ports = {port["name"]: port["containerPort"] for port in one["ports"]}
    asks = [one[probe]["httpGet"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")]
    running.started, running.lives, running.is_ready = (f"curl -fsm 5 10.0.0.{n}:{ports[ask['port']]}{ask['path']}" for ask in asks)
    return running


def control_plane():
    start("bundle/rootfs/usr/bin/quorate server --log-level error")
    start(f"kube-apiserver --etcd-servers http://127.0.0.1:2379 {api_server_flags()} 2> api.log")
    eventually(sh, API_SERVER_IS_READY)
    sh(f"""kubectl config set-cluster c --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials u --token admin; kubectl config set-context x --cluster c --user u; kubectl config use-context x
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted; kubectl create serviceaccount default
        mkdir names; echo nameserver {GATEWAY} > resolv.conf
        dnsmasq -C /dev/null --user=root --no-resolv --no-hosts --local=/local/ --addn-hosts=$PWD/names --pid-file=$PWD/dns.pid""")


def chart():
    network(4)
    unpack_image()
    control_plane()
    certificate("tls.crt", "tls.key", f"DNS:store,DNS:*.{DOMAIN}")
    sh("cp ca.pem ca.crt; install -Dm 644 -t secret tls.crt tls.key ca.crt")
    sh("helm lint --strict *.tgz --set image.repository=q; helm template plain *.tgz --set image.repository=q | kubectl create -f -")
    page = Page("docs/packages.md")
    page.run("create secret", says="deployed")
    assert "are fixed" in sh("! helm upgrade store *.tgz --reuse-values --set members=5")
    first = pod(0, 1)
    eventually(sh, f"{first.started}; {first.lives}; ! {first.is_ready}")
    second, third = pod(1, 2), pod(2, 3)
    eventually(sh, f"{first.is_ready}; {second.is_ready}; {third.is_ready}")
    sh("runc exec store-0 quorate ctl put a kept")
    # A pod comes back at another address, while no majority runs.
    stop(first, second, third)
    second = pod(1, 4)
    eventually(sh, f"{second.started}; {second.lives}")
    first = pod(0, 1)
    eventually(sh, second.is_ready)
    sh("rm -r data-store-2")
    assert pod(2, 3).wait(240) == 1, "a member without its volume is refused"
    page.run("ctl=", says="added", fill={"kubectl exec store-0 --": "runc exec store-0"})
    sh("rm -r data-store-2")
    eventually(sh, pod(2, 2).is_ready)
    stop(first)
    eventually(sh, "runc exec store-2 quorate ctl get a | grep kept")


def prepare(chosen):
    if {"deb", "walk"} & set(chosen):
        bootstrap()


main({case.__name__: case for case in (archives, deb, walk, image, chart)}, prepare, with_cgroup=True)
