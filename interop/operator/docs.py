"""`cargo xtask docs`: runs every shell command in the documentation.

Each page has a case that sets up the page's prerequisites, runs its commands and checks their results.
A page fails if it contains a command that its case does not run.
"""

import os
import re
import shutil
from functools import partial
from pathlib import Path

from page import Page, blocks
from sandbox import (
    API_SERVER_IS_READY,
    ROOT,
    SCRATCH,
    api_server_flags,
    certificate,
    eventually,
    main,
    sh,
    start,
    stop,
)

# These pages need several machines, so packages.py runs them.
PACKAGE_PAGES = ("production-setup.md",)
TARGET = SCRATCH.parents[1]
INITIAL_CLUSTER = ",".join(f"m{n}=http://10.0.0.{n}:2380" for n in (1, 2, 3))
CASES = {}


def case_for(path):
    """Registers the decorated function as the case for the page at `path`."""
    return lambda case: CASES.setdefault(path, case)


def member_flags(n):
    """Returns the name and URL flags of the member at 10.0.0.n."""
    peer, client = f"http://10.0.0.{n}:2380", f"http://10.0.0.{n}:2379"
    return (
        f"--name m{n} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} "
        f"--listen-client-urls {client},http://127.0.0.{n}:2379 --advertise-client-urls {client}"
    )


def health_check(address="127.0.0.1:2379"):
    return f"curl -fsm 9 {address}/health"


def start_single_member(command="quorate server", extra_flags=""):
    """Starts a single-member cluster and writes the key that `wait_for_key` reads."""
    server = start(f"{command} {member_flags(1)} --initial-cluster m1=http://10.0.0.1:2380 {extra_flags}")
    eventually(sh, "etcdctl put old/key kept")
    return server


def wait_for_key(page, n=1):
    page.wait(f"etcdctl --endpoints 10.0.0.{n}:2379 get old/key | grep kept")


def wait_for_dev(page):
    page.wait(
        "test -e quorate-dev/colonies.env; "
        + "; ".join(health_check(f"127.0.0.1:{port}") for port in (2379, 2389, 2399))
    )


def check_python_example(path):
    assert "0 Greeted" in sh("python3", input=blocks(path, "python")[0])


@case_for("README.md")
def readme(page):
    page.parse("xtask test", "it runs the whole test suite", cargo_call="^fmt")
    page.run("-- dev")
    wait_for_dev(page)
    page.run("export PATH", expect="hello")
    check_python_example("README.md")
    page.run("colonies.env")
    page.type("quorate colonies process pss | grep hello")
    page.interrupt()
    # These stand-ins run the commands for other machines on this one, where each has an address of its own.
    sh(r"""printf '10.0.0.%s db%s\n' 1 1 2 2 3 3 >> /etc/hosts
        printf '#!/bin/sh\ncp -rp "$2" .\n' > private/bin/scp
        printf '#!/bin/sh\nQUORATE_BIND=10.0.0.${1#db} sh -c "$2"\n' > private/bin/ssh
        chmod +x private/bin/scp private/bin/ssh""")
    page.run("quorate init")
    page.wait("QUORATE_CONTEXTS_FILE=quorate-cluster/contexts.toml quorate ctl put greeting hello")


@case_for("docs/configuration.md")
def configuration(page):
    page.run("--apis etcd3,eventstore")
    page.wait("curl http://127.0.0.1:2113/readyz; quorate ctl put a kept")
    page.interrupt()
    page.run("--print-config", expect="valid")
    page.type("quorate start --config quorate.toml")
    page.wait("quorate ctl get a | grep kept")


@case_for("docs/getting-started.md")
def getting_started(page):
    page.run("-- dev")
    wait_for_dev(page)
    # The rest of the page runs against a cluster that has been restarted once.
    page.interrupt()
    page.type("cargo run -- dev")
    wait_for_dev(page)
    page.run("export PATH", expect="problems: 0")
    page.run("ETCDCTL_API", expect="hello")
    page.run("/v3/kv/put", expect="aGVsbG8=")
    page.run("/v2/keys", expect='"action":"get"')
    page.run("/set?", expect="hello")
    check_python_example("docs/getting-started.md")
    page.run("colonies.env", expect="hello")
    page.run("/health", expect="etcd_server_has_leader 1")
    page.interrupt()
    page.run("quorate server")
    start(f"quorate server {member_flags(2)} --initial-cluster {INITIAL_CLUSTER}")
    page.wait(health_check("10.0.0.1:2379"))
    page.run("quorate etcd2")
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002")


@case_for("docs/trying-with-etcd.md")
def trying_with_etcd(page):
    start_single_member("etcd")
    page.run("snapshot save")
    page.wait(health_check("127.0.0.1:12379"))
    page.run("--keys-only", expect="old/key")


@case_for("docs/erasure.md")
def erasure(page):
    start("quorate eventstore --insecure --db events")
    start_single_member(extra_flags="--data-dir keys")
    page.wait("curl 127.0.0.1:2113/health/live")
    page.type(
        "curl 127.0.0.1:2113/streams/person-1 -H 'ES-EventType: Told' -H 'Content-Type: application/json' "
        "-d '\"forget-me\"'; etcdctl put secrets/token forget-me"
    )
    page.run("ES-HardDelete")
    page.wait("curl 127.0.0.1:2113/admin/scavenge/last | grep Success")
    page.run("secrets/token")
    sh("! grep -rl forget-me events keys")
    page.run("quorate erase", expect="complete")


@case_for("docs/embedding.md")
def embedding(page):
    [program] = blocks("docs/embedding.md", "rust")
    example = (ROOT / "crates/quorate/examples/embedded.rs").read_text()
    assert program in example, "the page must show the example that the tests run"
    page.run("embedded", 1, expect="greeting = hello")
    page.run("three_members", expect="two members:")


@case_for("docs/installation.md")
def installation(page):
    page.parse("xtask dist", "it makes two optimised builds", cargo_call="^build\\|^rustc")
    # packages.py runs the rest of the page.
    page.pending.clear()


@case_for("docs/testing.md")
def testing(page):
    sh(f"""mkdir old scratch; ln -s $(command -v quorate) old; cp -r {ROOT}/fuzz/corpus .; mkdir -p {TARGET}/interop/scratch
        mount -n --bind corpus {ROOT}/fuzz/corpus; mount -n --bind scratch {TARGET}/interop/scratch""")
    page.parse("xtask fuzz", "it makes an optimised, instrumented build", cargo_call="--bin store_open")
    passes = "test result: ok"
    page.run("quorate-hostile", expect=passes, replace={"SEEDS=1000": "SEEDS=13", "SIZE=1000000": "SIZE=50000"})
    page.run("random_calls", expect=passes, replace={"SECONDS=300": "SECONDS=5"})
    page.run("cargo test", expect=passes, replace={"TIMES=50": "TIMES=2"})
    page.run("a campaign", replace={"1000": "2"})
    page.run(
        "xtask chaos",
        expect="operations: ",
        replace={"old/": "~/old/", **{f"--seconds {n}": "--seconds 8" for n in (60, 1800, 300)}},
    )
    page.run("--scenario all", 1, replace={"all": "all --seeds 1"})
    page.run("two-clusters-merge")
    # These commands stop at the first seed that finds the planted bug.
    page.run("--mutant skip-sync", expect=" 0 missed")


@case_for("docs/performance.md")
def performance(page):
    # Hide Go, so that the benchmark skips the newest etcd, which takes minutes to build.
    sh(f"""mkdir -p bench without-go {TARGET}/bench; mount -n --bind bench {TARGET}/bench
        for dir in ${{PATH//:/ }}; do ln -st without-go $dir/* 2>/dev/null || true; done; rm -f without-go/go""")
    page.type("PATH=~/without-go")
    small = "--profile dev --keys 200 --rounds 1"
    page.run("--plot", 1, replace={"compare": f"compare {small}", "ratios.svg": "~/ratios.svg"})
    sh("grep -c '<svg' ratios.svg")
    page.run("compare", 2, expect="3.5", replace={"compare": f"compare {small} --only ranges"})
    page.run("against", replace={"HEAD~3": f"HEAD {small} --only ranges"})


@case_for("docs/monitoring.md")
def monitoring(page):
    page.run("quorate server")
    page.wait(health_check())
    page.run("/metrics", expect='quorate_members{role="voter"} 1')


@case_for("docs/console.md")
def console(page):
    for substring in ("quorate dev", "--console"):
        page.run(substring, 1)
        page.wait("curl http://127.0.0.1:2384/ | grep -i '<title>'")
        page.interrupt()
    sh(f"ln -s {ROOT}/interop .; ln -s {TARGET} target")
    page.run("FROM_SOURCE")


@case_for("docs/projections.md")
def projections(page):
    page.type("quorate eventstore --insecure")
    page.wait("curl localhost:2113/streams/up -d 1 -H Content-Type:application/json -H ES-EventType:Up")
    page.run("name=balances", 3)
    page.wait("curl localhost:2113/streams/alerts/0")
    page.run("partition=", expect='{"balance":-5}')
    page.run("by_category/query")


@case_for("docs/authentication.md")
def authentication(page):
    start_single_member()
    page.run("user add", expect="Authentication Enabled")
    page.run("auth disable", expect="Authentication Disabled")


@case_for("docs/ctl.md")
def ctl(page):
    for n in (1, 2, 3):
        start(f"quorate server {member_flags(n)} --initial-cluster {INITIAL_CLUSTER}")
    page.wait("quorate ctl endpoint health --cluster")
    page.run("put color/sky", expect="blue")
    lease = {"ID": page.run("lease grant", 1).split()[1], "[END]": ""}
    page.run("keep-alive", 1, replace=lease)
    page.run("put KEY VALUE", expect="compacted", replace={**lease, "REVISION": "2"})
    page.run("txn", expect="SUCCESS")
    page.run("timetolive", 2, expect="found 1 leases", replace=lease)
    page.run("lock NAME", expect="held", replace={"command with arguments": "echo held"})
    page.wait("quorate ctl get NAME --prefix | grep VALUE")
    page.interrupt()
    page.run("lease revoke", expect="revoked", replace=lease)
    page.run("cluster info", expect="True")
    page.run("snapshot save")
    learner = {"ID": re.search(r"Member +(\w+) added", page.run("member list", 2))[1]}
    start(
        f"quorate server {member_flags(4)} --initial-cluster-state existing "
        f"--initial-cluster {INITIAL_CLUSTER},m4=http://10.0.0.4:2380"
    )
    page.wait("quorate ctl --endpoints 10.0.0.4:2379 get color/sea --consistency s | grep deep")
    page.run("member promote", 3, expect="removed", replace=learner)
    page.type("QUORATE_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")
    page.run("move-leader", replace={"ID": sh("quorate ctl member list").split(",")[0]})
    page.run("user add", replace={"NAME": "root", "ROLE": "root"})
    sh("mkdir -p .local/share/{bash-completion/completions,man/man1} .zfunc .config/fish/completions")
    page.run("completions bash", expect="--prefix")


@case_for("docs/admin-cli.md")
def admin_cli(page):
    for n in (1, 2, 3):
        start(f"quorate server {member_flags(n)} --initial-cluster {INITIAL_CLUSTER}")
    page.wait("quorate status --wait 9s")
    page.run("quorate status", expect="3 of 3 voters")
    page.run("context set", expect="production")
    [command] = re.findall(r"quorate server .*", page.run("member list"))
    start(command.strip())
    page.wait("quorate status --wait 9s | grep learner")
    page.run("member promote", expect="Removed member m4")
    page.run("user add", expect="colors")
    page.run("quorate audit", expect="member.promote")


@case_for("docs/admin-api.md")
def admin_api(page):
    start_single_member()
    page.run("/status", expect='"has_quorum":true')


@case_for("docs/operations.md")
def operations(page):
    server = start_single_member(extra_flags="--data-dir /var/lib/quorate")
    page.run("doctor cluster", expect="problems: 0")
    sh("quorate backup all.backup --from http://10.0.0.1:2379")
    stop(server)
    certificate("m1.pem", "m1.key", "DNS:m1")
    page.run("doctor machine", expect="problems: 0", replace={"/backup": "."})
    page.run("--enable-log-rotation")
    page.wait("grep 'ready to serve' /var/log/quorate.log")


@case_for("docs/backup-restore.md")
def backup_restore(page):
    server = start_single_member()
    page.run("quorate backup", expect="intact")
    page.run("snapshot save")
    stop(server)
    for backup in ("all.backup", "backup.db"):
        sh("rm -rf /var/lib/quorate")
        page.run(f"restore {backup}")
        page.type(f"quorate server {member_flags(1)} --data-dir /var/lib/quorate")
        wait_for_key(page)
        page.interrupt()


def start_tls_members(page):
    """Starts two members of a three-member cluster with the command from docs/tls.md."""
    for name in ("server", "peer", "client"):
        certificate(f"{name}.pem", f"{name}-key.pem", "IP:10.0.0.1,IP:10.0.0.2")
    [first] = Page("docs/tls.md").take("--name m1")
    page.type(first)
    page.type(
        first.replace(" m1 ", " m2 ")
        .replace(" https://10.0.0.1", " https://10.0.0.2")
        .replace("/var/lib/quorate", "m2")
    )
    page.wait(health_check("--cacert ca.pem --cert client.pem --key client-key.pem https://10.0.0.1:2379"))


@case_for("docs/tls.md")
def tls(page):
    page.take("--name m1")
    start_tls_members(page)
    page.run("etcdctl", expect='"true"')
    page.run("--auto-tls", 1)
    page.wait(health_check("-k https://127.0.0.1:2379"))
    page.run("fixtures", expect='"true"')


@case_for("docs/kubernetes.md")
def kubernetes(page):
    start_tls_members(page)
    page.run("kube-apiserver", replace={"...": api_server_flags()})
    page.wait(API_SERVER_IS_READY)


@case_for("docs/from-etcd-3.md")
def from_etcd_3(page):
    unit = f"[Service]\nExecStart={shutil.which('etcd')} {member_flags(1)} --initial-cluster m1=http://10.0.0.1:2380 --data-dir /var/lib/etcd\n"
    sh(
        "mkdir -p /run/systemd/system; cat > /run/systemd/system/etcd.service; systemctl start etcd",
        input=unit,
    )
    eventually(sh, "etcdctl put old/key kept")
    page.run("etcdctl snapshot save", 1)
    page.run("systemctl stop", 1)
    sh("cp -a /var/lib/etcd stopped")
    page.run("...", replace={"...": member_flags(1)})
    wait_for_key(page)
    page.run("member add")
    wait_for_key(page, 2)
    page.run("snapshot save", replace={"backup.db": "back.db"})
    page.interrupt()
    sh("rm -r /var/lib/{etcd,quorate}; mv stopped /var/lib/etcd")
    page.run("restore /var/lib/etcd", expect="revision")
    page.run("restore backup.db")
    sh(
        "quorate restore backup.db --name m2 --data-dir m2 "
        f"--initial-advertise-peer-urls http://10.0.0.2:2380 --initial-cluster {INITIAL_CLUSTER}"
    )
    page.type(f"quorate server {member_flags(2)} --data-dir m2")
    wait_for_key(page)


@case_for("docs/streams-cli.md")
def streams_cli(page):
    page.type("quorate dev")
    wait_for_dev(page)
    page.run("stream append order-1", expect="0@order-2")
    page.run("archive-1 -", expect="deleted the stream")
    page.run("subscription create", expect="deleted the subscription")
    page.run("projection create", expect="deleted the projection")


@case_for("docs/etcd-v2.md")
def etcd_v2(page):
    etcd = start_single_member("etcd", "--data-dir /var/lib/etcd/default --enable-v2")
    sh("curl -fs 127.0.0.1:2379/v2/keys/old -XPUT -d value=kept")
    stop(etcd)
    page.run("quorate migrate")
    page.wait("curl 127.0.0.1:2379/v2/keys/old | grep kept")
    page.run("greeting", expect="hello")
    waiting = page.background.pop()
    eventually(
        lambda: sh("curl -fs 127.0.0.1:2379/v2/keys/greeting -XPUT -d value=again") and waiting.poll() == 0
    )
    page.run("auth/users/root", expect='"users"')


def write_etcd_0_4_data_dir(data_dir):
    """Writes a data directory with one log entry by hand, because no registry provides etcd 0.4."""
    name, command = (
        b"etcd:set",
        b'{"key":"/old","value":"kept","expireTime":"0001-01-01T00:00:00Z","dir":false}',
    )
    entry = b"\x08\x01\x10\x01\x1a%c%s\x22%c%s" % (len(name), name, len(command), command)
    sh(f"rm -rf {data_dir}; mkdir -p {data_dir}")
    (data_dir / "log").write_bytes(b"%8x\n%s" % (len(entry), entry))
    (data_dir / "conf").write_text('{"commitIndex":1,"peers":[]}')


@case_for("docs/from-etcd-0.4.md")
def from_etcd_0_4(page):
    page.run("ln -s", 4)
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002 | grep 4003")
    page.run("/v2/machines", expect='"bar"')
    page.interrupt()
    write_etcd_0_4_data_dir(Path("machines/machine1"))
    page.run("quorate migrate")
    page.wait("curl -L 127.0.0.1:4002/v2/keys/old | grep kept")
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002")


@case_for("docs/from-eventstore.md")
def from_eventstore(page):
    append = "curl -k -u admin:changeit -d 4711 -H Content-Type:application/json -H ES-EventType:Counted {}/streams/s".format
    read = "curl -k -u admin:changeit -H Accept:application/json {}/streams/s/0 | grep 4711".format
    for substring, url in (("--insecure", "localhost:2113"), ("--db data1", "localhost:3114")):
        page.run(substring)
        page.wait(append(url))
        page.interrupt()
        sh("rm -r data*")
    page.run("mkdir ca")
    [options] = page.take("--certificate-file")
    page.type(
        """$signed -subj /CN=old -keyout old.key -out old-node.crt -addext subjectAltName=DNS:old; cp ca/ca.crt old.crt"""
    )
    node = f"quorate eventstore --int-ip 10.0.0.1 --ext-ip 10.0.0.1 {options}"
    page.type(node)
    page.type(
        node.replace("10.0.0.1", "10.0.0.4")
        .replace("node.crt", "old-node.crt")
        .replace("node.key", "old.key")
        + " --db old"
    )
    page.wait(append("https://old:2113"))
    page.wait("curl -k -u admin:changeit https://node1:2113/users")
    page.run("quorate migrate")
    page.run("loginName")
    page.run("quorate backup")
    page.interrupt()
    page.type(f"{node} --db data1")
    page.wait(read("https://node1:2113").replace("admin:changeit", "ann:hers"))


@case_for("docs/from-colonies.md")
def from_colonies(page):
    page.type(f"cp {ROOT}/examples/colonies/* .; source ./env; PATH=$PATH:$PWD")
    page.run("ln -s")
    page.type("./server2.sh")
    page.wait(health_check("localhost:50080"))
    page.run("user add", expect="Enabled", replace={"add root": "add root:typed"})
    page.interrupt()
    Path("s3.json").write_text(
        '{"identities": [{"name": "a", "actions": ["Admin"], "credentials": [{"accessKey": "k", "secretKey": "k"}]}]}'
    )
    certificate("s3.pem", "s3.key", "DNS:localhost")
    start(
        "weed server -s3 -dir=/var/lib -ip=127.0.0.1 -s3.config=s3.json -master.volumeSizeLimitMB=64 "
        "-volume.max=32 -master.telemetry=false "
        "-s3.port.https=8443 -s3.cert.file=s3.pem -s3.key.file=s3.key"
    )
    page.type("quorate dev")
    wait_for_dev(page)
    page.wait("command curl -s localhost:8333")
    page.type("source quorate-dev/colonies.env; mkdir data; echo 1,2 > data/report.csv")
    page.run("AWS_S3_ENDPOINT", replace={"...": "k", "colonies fs": "<<<yes colonies fs"})
    sh("cmp data/report.csv monday/report.csv")
    check_file_sync_over_tls(page)
    page.interrupt()
    check_postgres_history(page)


def check_file_sync_over_tls(page):
    page.type(
        "AWS_S3_ENDPOINT=localhost:8443 AWS_S3_TLS=true; mkdir up down; head -c 20M /dev/urandom > up/large"
    )
    assert "certificate" in page.type("(! <<<yes colonies fs sync -d up -l /tls)"), (
        "an unknown CA must be rejected"
    )
    page.type("<<<yes SSL_CERT_FILE=ca.pem colonies fs sync -d up -l /tls")
    page.type("<<<yes AWS_S3_SKIPVERIFY=true colonies fs sync -d down -l /tls; cmp up/large down/large")


def check_postgres_history(page):
    """Checks that a closed process is copied to PostgreSQL."""
    # PostgreSQL refuses to run as root.
    nobody = "unshare --map-user=65534 --map-group=65534"
    sh(f"{nobody} initdb -N -U postgres -A trust database")
    start(f"{nobody} postgres -D database -k /tmp")
    page.type(
        "rm -r /tmp/colonies; source ./env; "
        "export {PG,COLONIES_DB_}{HOST=localhost,PORT=5432,USER=postgres} COLONIES_STORE=postgres"
    )
    page.wait("psql -l")
    for n in (1, 2):
        page.type(f"./server{n}.sh")
    page.wait(health_check("localhost:50080"))
    page.type("""export COLONIES_{COLONY_,EXECUTOR_,}PRVKEY=$COLONIES_SERVER_PRVKEY
        colonies colony add --name $COLONIES_COLONY_NAME --colonyid $COLONIES_SERVER_ID
        colonies executor add --name e --type cli --executorid $COLONIES_SERVER_ID --approve
        colonies function exec --func hello --targettype cli; colonies process assign; colonies process close""")
    page.wait("psql -c 'TABLE prod_processes' | grep hello")
    assert re.search(r"hello +\| +1 \| 00:", page.run("SELECT"))


@case_for("examples/colonies/README.md")
def colonies_example(page):
    sh(f"cp {ROOT}/examples/colonies/* .")
    page.run("server1.sh")
    page.wait(health_check("localhost:50082"))
    page.run("source", expect="True")


@case_for("examples/balsa/README.md")
def balsa_example(page):
    sh(f"cp {ROOT}/examples/balsa/*.sh .")
    page.run("cargo build", 1)
    page.run("ln -s", replace={"../../target/release/quorate": "$(command -v quorate)"})
    page.run("startn1.sh")
    page.wait("for n in 0 1 2; do curl localhost:800$n/readyz; done")
    page.run("/join")
    page.run("pump.sh", expect="1000 keys set")


@case_for("docs/from-balsa.md")
def from_balsa(page):
    certificate("node.pem", "node.key", "IP:127.0.0.1")
    page.type(
        f"cp {ROOT}/examples/balsa/*.sh .; "
        f"export {{HTTP,RAFT}}_{{CERT_FILE=node.pem,KEY_FILE=node.key}} RAFT_CA_FILE=ca.pem"
    )
    for n in (1, 2):
        page.type(f"./startn{n}.sh")
        page.wait(f"curl -k https://127.0.0.1:800{n - 1}/readyz")
    page.run("/join", expect="n2")


def run_page(path):
    """Sets up the addresses and the stand-in for cargo that the pages assume, and runs the page's case."""
    sh("""for n in 1 2 3 4; do ip address add 10.0.0.$n/32 dev lo; done
        printf '%s\n' '127.0.0.1 localhost' '10.0.0.1 node1' '10.0.0.4 old' > private/hosts; mount -n --bind private/hosts /etc/hosts""")
    sh(f"mkdir private/bin; ln -s {ROOT}/interop/operator/cargo.py private/bin/cargo")
    os.environ.update(
        PATH=f"{Path.cwd()}/private/bin:{os.environ['PATH']}", CARGO="cargo", CARGO_TARGET_DIR=str(TARGET)
    )
    page = Page(path)
    CASES.get(path, lambda _: None)(page)
    page.finish()


pages = [file for pattern in ("*.md", "docs/*.md", "examples/*/*.md") for file in sorted(ROOT.glob(pattern))]
paths = [
    str(file.relative_to(ROOT))
    for file in pages
    if file.name not in PACKAGE_PAGES and blocks(file, "", "sh", "bash", "sql")
]
main({re.sub(r"^docs/|/README|\.md$", "", path).replace("/", "-"): partial(run_page, path) for path in paths})
