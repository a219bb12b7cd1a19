"""Containers that act as fresh Debian machines with systemd, on a private network."""

import json
from pathlib import Path

from sandbox import SCRATCH, eventually, sh, start

DEBIAN = SCRATCH.parents[1] / "interop/debian"
GATEWAY = "10.0.0.254"


def bootstrap():
    """Builds the Debian root file system, unless it exists already.

    The machines cannot reach a mirror, so the packages that they will install are put into apt's cache.
    """
    if (DEBIAN / "complete").exists():
        return
    sh(
        f"rm -rf {DEBIAN}; unshare -m debootstrap --variant=minbase "
        f"--include=systemd,systemd-sysv,dbus bookworm {DEBIAN}",
        timeout=None,
    )
    sh(f"""apt="chroot {DEBIAN} apt-get -qy --no-install-recommends -o Acquire::Check-Valid-Until=false"
        printf '#!/bin/sh\nexit 101\n' | install /dev/stdin {DEBIAN}/usr/sbin/policy-rc.d
        # The host's temporary directory does not exist inside the chroot.
        unset TMPDIR; export DEBIAN_FRONTEND=noninteractive
        $apt update; $apt install openssh-server libnss-myhostname; $apt install --download-only openssl curl prometheus
        cd {DEBIAN}; rm usr/sbin/policy-rc.d; : > etc/machine-id; : > etc/resolv.conf
        mkdir -p root/.ssh; ssh-keygen -qN '' -t ed25519 -f root/.ssh/id_ed25519; cp root/.ssh/{{id_ed25519.pub,authorized_keys}}
        echo "* $(cat etc/ssh/ssh_host_ed25519_key.pub)" > root/.ssh/known_hosts; touch complete""")


def network(count):
    """Creates the network namespaces n1, n2, ... with the addresses 10.0.0.1, 10.0.0.2, ..."""
    sh(f"""mount -t tmpfs none /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
        ip link add switch up type bridge; ip address add {GATEWAY}/24 dev switch
        for n in $(seq {count}); do
            ip netns add n$n; ip link add port$n up master switch type veth peer eth0 netns n$n
            ip -n n$n address add 10.0.0.$n/24 dev eth0; ip -n n$n link set eth0 up; ip -n n$n link set lo up
        done""")


class Machine:
    """The machine m1, m2 or m3. Calling it runs a shell command in root's home directory."""

    def __init__(self, n):
        self.n, self.name = n, f"m{n}"
        sh(f"""m={self.name}; mkdir $m $m.upper $m.work /sys/fs/cgroup/$m
            mount -t overlay none -o lowerdir={DEBIAN},upperdir=$m.upper,workdir=$m.work $m; echo $m > $m/etc/hostname
            (echo 127.0.0.1 localhost; for n in 1 2 3; do echo 10.0.0.$n m$n; done) | sed s/10.0.0.{n}/127.0.1.1/ > $m/etc/hosts""")
        self.boot()

    def boot(self):
        self.container = start(
            f"systemd-nspawn -qbD {self.name} --register=no --keep-unit --console=passive "
            "--link-journal=no --resolv-conf=off "
            f"--network-namespace-path=/run/netns/n{self.n}",
            preexec_fn=lambda: Path(f"/sys/fs/cgroup/{self.name}/cgroup.procs").write_text("0"),
        )
        init = eventually(sh, f"pgrep -xP {self.container.pid} systemd").strip()
        self.prefix = ["nsenter", "-at", init, "env", "-iC", "/root", "HOME=/root", "PATH=/usr/sbin:/usr/bin"]
        eventually(self, "systemctl is-active ssh")

    def reboot(self):
        self.container.terminate()
        self.container.wait()
        self.boot()

    def __call__(self, command):
        return sh(command, self.prefix)


def container(name, n, arguments=None, variables=(), mounts=None):
    """Starts the image in `bundle` in network namespace `n`, read-only and without capabilities."""
    config = json.loads(Path("bundle/config.json").read_text())
    config["root"] = {"path": str(Path("bundle/rootfs").resolve()), "readonly": True}
    process, mounts = config["process"], mounts or {}
    process.update(terminal=False, capabilities={}, rlimits=[], env=[*process["env"], *variables])
    process["args"][1:] = arguments or process["args"][1:]
    config["linux"].pop("resources", None)
    for namespace in config["linux"]["namespaces"]:
        if namespace["type"] == "network":
            namespace["path"] = f"/run/netns/n{n}"
    config["mounts"] = [
        mount for mount in config["mounts"] if mount["destination"] not in (*mounts, "/sys/fs/cgroup")
    ]
    config["mounts"] += [
        {"destination": destination, "source": str(Path(source).resolve()), "options": ["bind"]}
        for destination, source in mounts.items()
    ]
    Path(name).mkdir(exist_ok=True)
    Path(name, "config.json").write_text(json.dumps(config))
    return start(f"runc run --bundle {name} {name}")
