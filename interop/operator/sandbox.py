"""Runs each case in namespaces of its own: with any address and port, no way out, and no process left behind."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SCRATCH = Path(os.environ["SCRATCH"])
PACKAGES = SCRATCH.parents[1] / "packages"
PATIENCE_SECONDS = 240


def sh(command, within=(), **options):
    """What a command of bash prints; it has to succeed. `within` is what leads to another machine."""
    print("$", command, flush=True)
    done = subprocess.run(
        [*within, "bash", "-eo", "pipefail", "-c", command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True, errors="replace", **{"timeout": 3 * PATIENCE_SECONDS, **options})
    print(done.stdout[-4000:].rstrip(), flush=True)
    assert done.returncode == 0, f"status {done.returncode} of {command}"
    return done.stdout


def start(command, **options):
    """A command in the background, which prints into the case's log."""
    print("$", command, "&", flush=True)
    return subprocess.Popen(["bash", "-c", f"exec {command}"], **options)


def stop(*processes):
    """Ends them as Ctrl-C or systemd would."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(PATIENCE_SECONDS)


def eventually(attempt, *arguments):
    """The outcome of the first attempt that neither fails nor is False."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            outcome = attempt(*arguments)
            assert outcome is not False, "it never came true"
            return outcome
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(1)


def certificate(cert, key, names):
    """Signed by ca.pem, which is made if need be."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    sh(f"""[ -e ca.pem ] || {new} -subj /CN=ca -keyout ca.key -out ca.pem
        {new} -subj /CN={cert} -CA ca.pem -CAkey ca.key -keyout {key} -out {cert} \
            -addext basicConstraints=CA:FALSE -addext 'subjectAltName={names}'""")


def api_server_flags():
    """What Kubernetes' API server needs beside its store. The token `admin` may do everything."""
    sh("openssl genrsa -out accounts.key; echo admin,admin,1,system:masters > tokens.csv")
    return ("--cert-dir=api --token-auth-file=tokens.csv --advertise-address=10.0.0.1 --service-account-issuer=https://api "
            "--service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key "
            "--service-cluster-ip-range=10.96.0.0/24")


API_SERVER_IS_READY = "curl -fsk -H 'Authorization: Bearer admin' https://127.0.0.1:6443/readyz"


def enter():
    """Hides the machine's own data, settings and sockets."""
    path = f"{SCRATCH}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
    kept = {name: value for name, value in os.environ.items() if name in ("SCRATCH", "SOURCE_OF_ETCD")}
    kept.update(REAL_CARGO=os.environ.get("CARGO", ""), RUSTUP_HOME=os.environ.get("RUSTUP_HOME", os.path.expanduser("~/.rustup")))
    os.environ.clear()
    os.environ.update(kept, PATH=path, HOME=os.getcwd(), LANG="C.UTF-8")
    sh("ip link set lo up; mkdir -p private/{tmp,run,var/lib,var/log}")
    for needed in {ROOT, SCRATCH, PACKAGES, (SCRATCH / "bin/quorate").resolve().parent}:
        if needed.is_relative_to("/tmp") and needed.exists():
            sh(f"mkdir -p private{needed}; mount -n --rbind {needed} private{needed}")
    sh("for place in /run /var/lib /var/log /tmp; do mount -n --rbind private$place $place; done")


def run_case(name, with_cgroup):
    """Whether it passed. What a failed case leaves stays."""
    folder, log = SCRATCH / name, SCRATCH / f"{name}.log"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child",
               "--cgroup" if with_cgroup else "--map-root-user", sys.executable, "-B", os.path.abspath(sys.argv[0]), "--within", name]
    if with_cgroup:
        # Containers make their control groups below one that is ours.
        top = subprocess.check_output(["findmnt", "-nft", "cgroup2", "-o", "TARGET"], text=True).strip()
        ours = Path("/proc/self/cgroup").read_text().split("0::")[1].strip()
        group = f"{top}{ours}/quorate-{os.getpid()}"
        os.mkdir(group)
        command = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', group, *command]
    began = time.monotonic()
    try:
        with log.open("w") as out:
            passed = subprocess.run(command, cwd=folder, stdout=out, stderr=out).returncode == 0
    finally:
        if with_cgroup:
            subprocess.run(["find", group, "-type", "d", "-delete"])
    lines = log.read_text(errors="replace").splitlines()
    print(f"{'passed' if passed else 'FAILED'}   {name} ({time.monotonic() - began:.0f} s)", flush=True)
    for line in [line[6:] for line in lines if line.startswith("note: ")] if passed else [*lines[-16:], str(log)]:
        print("        ", line[:240], flush=True)
    if passed:
        shutil.rmtree(folder)
    return passed


def main(cases, prepare=lambda chosen: None, with_cgroup=False):
    """Runs those of `cases`, functions by name, that the command line names, or all. `prepare` has the network."""
    if sys.argv[1:2] == ["--within"]:
        sys.tracebacklimit = 0
        enter()
        cases[sys.argv[2]]()
        return
    chosen = sys.argv[1:] or list(cases)
    if not set(chosen) <= set(cases):
        sys.exit(f"choose among: {' '.join(cases)}")
    prepare(chosen)
    outcomes = [run_case(name, with_cgroup) for name in chosen]
    print(f"{outcomes.count(True)} passed, {outcomes.count(False)} failed")
    sys.exit(not all(outcomes))
