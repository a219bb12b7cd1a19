"""`cargo xtask docs`: for each page, what it takes for granted, its commands, and what has to come of them."""

import os
import re
import shutil
from functools import partial
from pathlib import Path

from page import Page, blocks
from sandbox import API_SERVER_IS_READY, ROOT, SCRATCH, api_server_flags, certificate, eventually, main, sh, start, stop

# It needs machines, and `cargo xtask packages` runs it.
OF_PACKAGES = ("ten-minutes.md",)
TARGET = SCRATCH.parents[1]
THREE = ",".join(f"m{n}=http://10.0.0.{n}:2380" for n in (1, 2, 3))
CASES = {}


def page_of(path):
    return lambda case: CASES.setdefault(path, case)


def flags(n):
    """Of the member at 10.0.0.n."""
    peer, client = f"http://10.0.0.{n}:2380", f"http://10.0.0.{n}:2379"
    return (f"--name m{n} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} "
            f"--listen-client-urls {client},http://127.0.0.{n}:2379 --advertise-client-urls {client}")


def healthy(address="127.0.0.1:2379"):
    return f"curl -fsm 9 {address}/health"


def serve(program="quorate server", more=""):
    """A cluster of one, with a key."""
    server = start(f"{program} {flags(1)} --initial-cluster m1=http://10.0.0.1:2380 {more}")
    eventually(sh, "etcdctl put old/key kept")
    return server


def has_key(page, n=1):
    page.wait(f"etcdctl --endpoints 10.0.0.{n}:2379 get old/key | grep kept")


def wait_for_dev(page):
    page.wait("test -e quorate-dev/colonies.env; " + "; ".join(healthy(f"127.0.0.1:{port}") for port in (2379, 2389, 2399)))


@page_of("README.md")
def readme(page):
    page.parse("xtask test", "it is the whole test run", wants="^fmt")
    for _ in range(2):
        page.interrupt()
        page.run("-- dev", 1)
        wait_for_dev(page)
    page.run("cargo build", 1)
    page.run("ctl put greeting", says="problems: 0")
    page.run("ETCDCTL_API", says="hello")
    page.run("/v3/kv/put", says="aGVsbG8=")
    page.run("/v2/keys", says='"action":"get"')
    page.run("/health", says="etcd_server_has_leader 1")
    page.run("/set?", says="hello")
    page.run("colonies.env", says="hello")
    assert "0 Greeted" in sh("python3", input=blocks("README.md", "python")[0])
    page.interrupt()
    page.run("quorate server")
    start(f"quorate server {flags(2)} --initial-cluster {THREE}")
    page.wait(healthy("10.0.0.1:2379"))
    page.run("quorate etcd2")
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002")


@page_of("docs/i-run-etcd.md")
def beside_etcd(page):
    serve("etcd")
    page.run("snapshot save")
    page.wait(healthy("127.0.0.1:12379"))
    page.run("--keys-only", says="old/key")


@page_of("docs/i-write-rust.md")
def rust(page):
    [program] = blocks("docs/i-write-rust.md", "rust")
    assert program in (ROOT / "crates/quorate/examples/embedded.rs").read_text(), "it is the example that tests run"
    page.run("embedded", 1, says="greeting = hello")
    page.run("three_members", says="two members:")


@page_of("docs/packages.md")
def packages(page):
    page.parse("xtask dist", "two optimised builds; 'cargo xtask packages' takes the rest of the page", wants="^build\\|^rustc")
    page.left.clear()


@page_of("docs/testing.md")
def testing(page):
    sh(f"""mkdir old scratch; ln -s $(command -v quorate) old; cp -r {ROOT}/fuzz/corpus .; mkdir -p {TARGET}/interop/scratch
        mount -n --bind corpus {ROOT}/fuzz/corpus; mount -n --bind scratch {TARGET}/interop/scratch""")
    page.parse("xtask fuzz", "an optimised build with instruments", wants="--bin store_open")
    page.run("cargo test", says="test result: ok", fill={"TIMES=50": "TIMES=2"})
    page.run("a campaign", fill={"1000": "2"})
    page.run("xtask chaos", says="operations: ", fill={"old/": "~/old/", **{f"--seconds {n}": "--seconds 8" for n in (60, 1800, 300)}})
    page.run("--scenario all", 1, fill={"all": "all --seeds 1"})
    page.run("two-clusters-merge")
    # These end at the first seed that finds a bug.
    page.run("--mutant skip-sync", says=" 0 missed")


@page_of("docs/performance.md")
def performance(page):
    # Without Go the newest etcd is left out, which takes minutes to build.
    sh(f"""mkdir -p bench without-go {TARGET}/bench; mount -n --bind bench {TARGET}/bench
        for folder in ${{PATH//:/ }}; do ln -st without-go $folder/* 2>/dev/null || true; done; rm -f without-go/go""")
    page.type("PATH=~/without-go")
    small = "--profile dev --keys 200 --rounds 1"
    page.run("--plot", 1, fill={"compare": f"compare {small}", "ratios.svg": "~/ratios.svg"})
    sh("grep -c '<svg' ratios.svg")
    page.run("compare", 2, says="3.5", fill={"compare": f"compare {small} --only ranges"})
    page.run("against", fill={"HEAD~3": f"HEAD {small} --only ranges"})


@page_of("docs/monitoring.md")
def monitoring(page):
    page.run("quorate server")
    page.wait(healthy())
    page.run("/metrics", says='quorate_members{role="voter"} 1')


@page_of("docs/console.md")
def console(page):
    for words in ("quorate dev", "--console"):
        page.run(words, 1)
        page.wait("curl http://127.0.0.1:2384/ | grep -i '<title>'")
        page.interrupt()
    sh(f"ln -s {ROOT}/interop .; ln -s {TARGET} target")
    page.run("FROM_SOURCE")


@page_of("docs/projections.md")
def projections(page):
    page.type("quorate eventstore --insecure")
    page.wait("curl localhost:2113/streams/up -d 1 -H Content-Type:application/json -H ES-EventType:Up")
    page.run("name=balances", 3)
    page.wait("curl localhost:2113/streams/alerts/0")
    page.run("partition=", says='{"balance":-5}')


@page_of("docs/users.md")
def users(page):
    serve()
    page.run("user add", says="Authentication Disabled")


@page_of("docs/ctl.md")
def ctl(page):
    for n in (1, 2, 3):
        start(f"quorate server {flags(n)} --initial-cluster {THREE}")
    page.wait("quorate ctl endpoint health --cluster")
    page.run("put color/sky", says="blue")
    lease = {"ID": page.run("lease grant", 1).split()[1], "[END]": ""}
    page.run("keep-alive", 1, fill=lease)
    page.run("put KEY VALUE", says="compacted", fill={**lease, "REVISION": "2"})
    page.run("txn", says="SUCCESS")
    page.run("timetolive", 2, says="found 1 leases", fill=lease)
    page.run("lock NAME", says="held", fill={"command with arguments": "echo held"})
    page.wait("quorate ctl get NAME --prefix | grep VALUE")
    page.interrupt()
    page.run("lease revoke", says="revoked", fill=lease)
    page.run("cluster info", says="True")
    page.run("snapshot save")
    learner = {"ID": re.search(r"Member +(\w+) added", page.run("member list", 2))[1]}
    start(f"quorate server {flags(4)} --initial-cluster-state existing --initial-cluster {THREE},m4=http://10.0.0.4:2380")
    page.wait("quorate ctl --endpoints 10.0.0.4:2379 get color/sea --consistency s | grep deep")
    page.run("member promote", 3, says="removed", fill=learner)
    page.type("QUORATE_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")
    page.run("move-leader", fill={"ID": sh("quorate ctl member list").split(",")[0]})
    page.run("user add", fill={"NAME": "root", "ROLE": "root"})
    sh("mkdir -p .local/share/{bash-completion/completions,man/man1} .zfunc .config/fish/completions")
    page.run("completions bash", says="--prefix")


@page_of("docs/operations.md")
def operations(page):
    server = serve()
    page.run("doctor cluster", says="problems: 0")
    page.run("quorate backup", 1)
    page.run("snapshot save", 2)
    stop(server)
    for backup in ("all.backup", "backup.db"):
        sh("rm -rf /var/lib/quorate")
        page.run(f"restore {backup}")
        page.type(f"quorate server {flags(1)} --data-dir /var/lib/quorate")
        has_key(page)
        page.interrupt()
    certificate("m1.pem", "m1.key", "DNS:m1")
    page.run("doctor machine", says="problems: 0", fill={"/backup": "."})
    page.run("--enable-log-rotation")
    page.wait("grep 'ready to serve' /var/log/quorate.log")


def members_with_tls(page):
    """Two of three, by the command of the page on TLS."""
    for name in ("server", "peer", "client"):
        certificate(f"{name}.pem", f"{name}-key.pem", "IP:10.0.0.1,IP:10.0.0.2")
    [first] = Page("docs/tls.md").take("--name m1")
    page.type(first)
    page.type(first.replace(" m1 ", " m2 ").replace(" https://10.0.0.1", " https://10.0.0.2").replace("/var/lib/quorate", "m2"))
    page.wait(healthy("--cacert ca.pem --cert client.pem --key client-key.pem https://10.0.0.1:2379"))


@page_of("docs/tls.md")
def tls(page):
    page.take("--name m1")
    members_with_tls(page)
    page.run("etcdctl", says='"true"')
    page.run("--auto-tls", 1)
    page.wait(healthy("-k https://127.0.0.1:2379"))
    page.run("fixtures", says='"true"')


@page_of("docs/kubernetes.md")
def kubernetes(page):
    members_with_tls(page)
    page.run("kube-apiserver", fill={"...": api_server_flags()})
    page.wait(API_SERVER_IS_READY)


@page_of("docs/from-etcd-3.md")
def from_etcd_3(page):
    unit = f"[Service]\nExecStart={shutil.which('etcd')} {flags(1)} --initial-cluster m1=http://10.0.0.1:2380 --data-dir /var/lib/etcd\n"
    sh("mkdir -p /run/systemd/system; cat > /run/systemd/system/etcd.service; systemctl start etcd", input=unit)
    eventually(sh, "etcdctl put old/key kept")
    page.run("etcdctl snapshot save", 1)
    page.run("systemctl stop", 1)
    sh("cp -a /var/lib/etcd stopped")
    page.run("...", fill={"...": flags(1)})
    has_key(page)
    page.run("member add")
    has_key(page, 2)
    page.run("snapshot save", fill={"backup.db": "back.db"})
    page.interrupt()
    sh("rm -r /var/lib/{etcd,quorate}; mv stopped /var/lib/etcd")
    page.run("restore /var/lib/etcd", says="revision")
    page.run("restore backup.db")
    sh(f"quorate restore backup.db --name m2 --data-dir m2 --initial-advertise-peer-urls http://10.0.0.2:2380 --initial-cluster {THREE}")
    page.type(f"quorate server {flags(2)} --data-dir m2")
    has_key(page)


@page_of("docs/etcd-v2.md")
def etcd_v2(page):
    etcd = serve("etcd", "--data-dir /var/lib/etcd/default --enable-v2")
    sh("curl -fs 127.0.0.1:2379/v2/keys/old -XPUT -d value=kept")
    stop(etcd)
    page.run("quorate migrate")
    page.wait("curl 127.0.0.1:2379/v2/keys/old | grep kept")
    page.run("greeting", says="hello")
    waiting = page.running.pop()
    eventually(lambda: sh("curl -fs 127.0.0.1:2379/v2/keys/greeting -XPUT -d value=again") and waiting.poll() == 0)
    page.run("auth/users/root", says='"users"')


def folder_of_etcd_0_4(folder):
    """No registry has that program: a log of one entry, in its format."""
    name, command = b"etcd:set", b'{"key":"/old","value":"kept","expireTime":"0001-01-01T00:00:00Z","dir":false}'
    entry = b"\x08\x01\x10\x01\x1a%c%s\x22%c%s" % (len(name), name, len(command), command)
    sh(f"rm -rf {folder}; mkdir -p {folder}")
    (folder / "log").write_bytes(b"%8x\n%s" % (len(entry), entry))
    (folder / "conf").write_text('{"commitIndex":1,"peers":[]}')


@page_of("docs/from-etcd-0.4.md")
def from_etcd_0_4(page):
    page.run("ln -s", 4)
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002 | grep 4003")
    page.run("/v2/machines", says='"bar"')
    page.interrupt()
    folder_of_etcd_0_4(Path("machines/machine1"))
    page.run("quorate migrate")
    page.wait("curl -L 127.0.0.1:4002/v2/keys/old | grep kept")
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002")


@page_of("docs/from-eventstore.md")
def from_eventstore(page):
    append = "curl -k -u admin:changeit -d 4711 -H Content-Type:application/json -H ES-EventType:Counted {}/streams/s".format
    read = "curl -k -u admin:changeit -H Accept:application/json {}/streams/s/0 | grep 4711".format
    for words, url in (("--insecure", "localhost:2113"), ("--db data1", "localhost:3114")):
        page.run(words)
        page.wait(append(url))
        page.interrupt()
        sh("rm -r data*")
    page.run("mkdir ca")
    [options] = page.take("--certificate-file")
    page.type("""$signed -subj /CN=old -keyout old.key -out old-node.crt -addext subjectAltName=DNS:old; cp ca/ca.crt old.crt""")
    node = f"quorate eventstore --int-ip 10.0.0.1 --ext-ip 10.0.0.1 {options}"
    page.type(node)
    page.type(node.replace("10.0.0.1", "10.0.0.4").replace("node.crt", "old-node.crt").replace("node.key", "old.key") + " --db old")
    page.wait(append("https://old:2113"))
    page.wait("curl -k -u admin:changeit https://node1:2113/users")
    page.run("quorate migrate")
    page.run("loginName")
    page.run("quorate backup")
    page.interrupt()
    page.type(f"{node} --db data1")
    page.wait(read("https://node1:2113").replace("admin:changeit", "ann:hers"))


@page_of("docs/from-colonies.md")
def from_colonies(page):
    page.type(f"cp {ROOT}/examples/colonies/* .; source ./env; PATH=$PATH:$PWD")
    page.run("ln -s")
    page.type("./server2.sh")
    page.wait(healthy("localhost:50080"))
    page.run("user add", says="Enabled", fill={"add root": "add root:typed"})
    page.interrupt()
    Path("s3.json").write_text('{"identities": [{"name": "a", "actions": ["Admin"], "credentials": [{"accessKey": "k", "secretKey": "k"}]}]}')
    certificate("s3.pem", "s3.key", "DNS:localhost")
    start("weed server -s3 -dir=/var/lib -ip=127.0.0.1 -s3.config=s3.json -master.volumeSizeLimitMB=64 -volume.max=32 -master.telemetry=false "
          "-s3.port.https=8443 -s3.cert.file=s3.pem -s3.key.file=s3.key")
    page.type("quorate dev")
    wait_for_dev(page)
    page.wait("command curl -s localhost:8333")
    page.type("source quorate-dev/colonies.env; mkdir data; echo 1,2 > data/report.csv")
    page.run("AWS_S3_ENDPOINT", fill={"...": "k", "colonies fs": "<<<yes colonies fs"})
    sh("cmp data/report.csv monday/report.csv")
    files_with_tls(page)
    page.interrupt()
    history(page)


def files_with_tls(page):
    page.type("AWS_S3_ENDPOINT=localhost:8443 AWS_S3_TLS=true; mkdir up down; head -c 20M /dev/urandom > up/large")
    assert "certificate" in page.type("(! <<<yes colonies fs sync -d up -l /tls)"), "its CA is not known"
    page.type("<<<yes SSL_CERT_FILE=ca.pem colonies fs sync -d up -l /tls")
    page.type("<<<yes AWS_S3_SKIPVERIFY=true colonies fs sync -d down -l /tls; cmp up/large down/large")


def history(page):
    """A process that is closed comes to PostgreSQL, which does not run as root."""
    nobody = "unshare --map-user=65534 --map-group=65534"
    sh(f"{nobody} initdb -N -U postgres -A trust database")
    start(f"{nobody} postgres -D database -k /tmp")
    page.type("rm -r /tmp/colonies; source ./env; export {PG,COLONIES_DB_}{HOST=localhost,PORT=5432,USER=postgres} COLONIES_STORE=postgres")
    page.wait("psql -l")
    for n in (1, 2):
        page.type(f"./server{n}.sh")
    page.wait(healthy("localhost:50080"))
    page.type("""export COLONIES_{COLONY_,EXECUTOR_,}PRVKEY=$COLONIES_SERVER_PRVKEY
        colonies colony add --name $COLONIES_COLONY_NAME --colonyid $COLONIES_SERVER_ID
        colonies executor add --name e --type cli --executorid $COLONIES_SERVER_ID --approve
        colonies function exec --func hello --targettype cli; colonies process assign; colonies process close""")
    page.wait("psql -c 'TABLE prod_processes' | grep hello")
    assert re.search(r"hello +\| +1 \| 00:", page.run("SELECT"))


@page_of("examples/colonies/README.md")
def colonies_example(page):
    sh(f"cp {ROOT}/examples/colonies/* .")
    page.run("server1.sh")
    page.wait(healthy("localhost:50082"))
    page.run("source", says="True")


@page_of("examples/balsa/README.md")
def balsa_example(page):
    sh(f"cp {ROOT}/examples/balsa/*.sh .")
    page.run("cargo build", 1)
    page.run("ln -s", fill={"../../target/release/quorate": "$(command -v quorate)"})
    page.run("startn1.sh")
    page.wait("for n in 0 1 2; do curl localhost:800$n/readyz; done")
    page.run("/join")
    page.run("pump.sh", says="1000 keys set")


@page_of("docs/from-balsa.md")
def from_balsa(page):
    certificate("node.pem", "node.key", "IP:127.0.0.1")
    page.type(f"cp {ROOT}/examples/balsa/*.sh .; export {{HTTP,RAFT}}_{{CERT_FILE=node.pem,KEY_FILE=node.key}} RAFT_CA_FILE=ca.pem")
    for n in (1, 2):
        page.type(f"./startn{n}.sh")
        page.wait(f"curl -k https://127.0.0.1:800{n - 1}/readyz")
    page.run("/join", says="n2")


def run(path):
    sh("""for n in 1 2 3 4; do ip address add 10.0.0.$n/32 dev lo; done
        printf '%s\n' '127.0.0.1 localhost' '10.0.0.1 node1' '10.0.0.4 old' > private/hosts; mount -n --bind private/hosts /etc/hosts""")
    sh(f"mkdir private/bin; ln -s {ROOT}/interop/operator/cargo.py private/bin/cargo")
    os.environ.update(PATH=f"{Path.cwd()}/private/bin:{os.environ['PATH']}", CARGO="cargo", CARGO_TARGET_DIR=str(TARGET))
    page = Page(path)
    CASES.get(path, lambda _: None)(page)
    page.finish()


found = [file for pattern in ("*.md", "docs/*.md", "examples/*/*.md") for file in sorted(ROOT.glob(pattern))]
paths = [str(file.relative_to(ROOT)) for file in found if file.name not in OF_PACKAGES and blocks(file, "", "sh", "bash", "sql")]
main({re.sub(r"^docs/|/README|\.md$", "", path).replace("/", "-"): partial(run, path) for path in paths})
