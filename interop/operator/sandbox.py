"""Runs each test case in its own Linux namespaces.

A case can use any address and port, has no access to the outside network, and leaves no process behind.
"""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SCRATCH = Path(os.environ["SCRATCH"])
PACKAGES = SCRATCH.parents[1] / "packages"
TIMEOUT_SECONDS = 240


def sh(command, prefix=(), **options):
    """Runs a bash command, which must succeed, and returns its output.

    `prefix` is prepended to the command line, for example to enter another machine's namespaces.
    """
    print("$", command, flush=True)
    result = subprocess.run(
        [*prefix, "bash", "-eo", "pipefail", "-c", command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        **{"timeout": 3 * TIMEOUT_SECONDS, **options},
    )
    print(result.stdout[-4000:].rstrip(), flush=True)
    assert result.returncode == 0, f"exit status {result.returncode} from {command}"
    return result.stdout


def start(command, **options):
    """Starts a command in the background. Its output goes to the case's log."""
    print("$", command, "&", flush=True)
    return subprocess.Popen(["bash", "-c", f"exec {command}"], **options)


def stop(*processes):
    """Sends SIGTERM to the processes and waits for them to exit."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(TIMEOUT_SECONDS)


def eventually(attempt, *arguments):
    """Retries `attempt` until it neither fails nor returns False, and returns its result."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            outcome = attempt(*arguments)
            assert outcome is not False, "the condition did not become true before the timeout"
            return outcome
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(1)


def certificate(cert, key, names):
    """Creates a certificate for `names`, signed by ca.pem. Creates that CA first if it does not exist."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    sh(f"""[ -e ca.pem ] || {new} -subj /CN=ca -keyout ca.key -out ca.pem
        {new} -subj /CN={cert} -CA ca.pem -CAkey ca.key -keyout {key} -out {cert} \
            -addext basicConstraints=CA:FALSE -addext 'subjectAltName={names}'""")


def api_server_flags():
    """Returns the flags that kube-apiserver needs besides those for etcd. The token `admin` has full access."""
    sh("openssl genrsa -out accounts.key; echo admin,admin,1,system:masters > tokens.csv")
    return (
        "--cert-dir=api --token-auth-file=tokens.csv --advertise-address=10.0.0.1 "
        "--service-account-issuer=https://api "
        "--service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key "
        "--service-cluster-ip-range=10.96.0.0/24"
    )


API_SERVER_IS_READY = "curl -fsk -H 'Authorization: Bearer admin' https://127.0.0.1:6443/readyz"


def isolate():
    """Hides the host's environment variables, data and sockets from the case."""
    path = f"{SCRATCH}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
    environment = {name: value for name, value in os.environ.items() if name in ("SCRATCH", "SOURCE_OF_ETCD")}
    environment.update(
        REAL_CARGO=os.environ.get("CARGO", ""),
        RUSTUP_HOME=os.environ.get("RUSTUP_HOME", os.path.expanduser("~/.rustup")),
    )
    os.environ.clear()
    os.environ.update(environment, PATH=path, HOME=os.getcwd(), LANG="C.UTF-8")
    sh("ip link set lo up; mkdir -p private/{tmp,run,var/lib,var/log}")
    for needed in {ROOT, SCRATCH, PACKAGES, (SCRATCH / "bin/quorate").resolve().parent}:
        if needed.is_relative_to("/tmp") and needed.exists():
            sh(f"mkdir -p private{needed}; mount -n --rbind {needed} private{needed}")
    sh("for dir in /run /var/lib /var/log /tmp; do mount -n --rbind private$dir $dir; done")


def run_case(name, with_cgroup):
    """Runs one case and returns whether it passed. The directory of a failed case is kept for inspection."""
    case_dir, log = SCRATCH / name, SCRATCH / f"{name}.log"
    shutil.rmtree(case_dir, ignore_errors=True)
    case_dir.mkdir()
    command = [
        "setpriv",
        "--pdeathsig=KILL",
        "unshare",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "--cgroup" if with_cgroup else "--map-root-user",
        sys.executable,
        "-B",
        os.path.abspath(sys.argv[0]),
        "--in-sandbox",
        name,
    ]
    if with_cgroup:
        # Containers create their control groups below this one, so that all of them can be removed.
        cgroup_root = subprocess.check_output(
            ["findmnt", "-nft", "cgroup2", "-o", "TARGET"], text=True
        ).strip()
        own_cgroup = Path("/proc/self/cgroup").read_text().split("0::")[1].strip()
        group = f"{cgroup_root}{own_cgroup}/quorate-{os.getpid()}"
        os.mkdir(group)
        command = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', group, *command]
    start_time = time.monotonic()
    try:
        with log.open("w") as out:
            passed = subprocess.run(command, cwd=case_dir, stdout=out, stderr=out).returncode == 0
    finally:
        if with_cgroup:
            subprocess.run(["find", group, "-type", "d", "-delete"])
    lines = log.read_text(errors="replace").splitlines()
    print(f"{'passed' if passed else 'FAILED'}   {name} ({time.monotonic() - start_time:.0f} s)", flush=True)
    notes = [line.removeprefix("note: ") for line in lines if line.startswith("note: ")]
    for line in notes if passed else [*lines[-16:], str(log)]:
        print("        ", line[:240], flush=True)
    if passed:
        shutil.rmtree(case_dir)
    return passed


def main(cases, prepare=lambda selected: None, with_cgroup=False):
    """Runs the cases that the command line names, or all of them.

    `cases` maps names to functions. `prepare` runs first, outside the sandbox, so it has network access.
    """
    if sys.argv[1:2] == ["--in-sandbox"]:
        sys.tracebacklimit = 0
        isolate()
        cases[sys.argv[2]]()
        return
    selected = sys.argv[1:] or list(cases)
    if not set(selected) <= set(cases):
        sys.exit(f"unknown case; the cases are: {' '.join(cases)}")
    prepare(selected)
    outcomes = [run_case(name, with_cgroup) for name in selected]
    print(f"{outcomes.count(True)} passed, {outcomes.count(False)} failed")
    sys.exit(not all(outcomes))
