"""`cargo xtask docs`: for each page, what it takes for granted, its commands, and what has to come of them."""

import re
from functools import partial
from pathlib import Path

from page import Page, blocks
from sandbox import API_SERVER_IS_READY, ROOT, api_server_flags, certificate, eventually, main, sh, start, stop

# These need machines, and `cargo xtask packages` runs them.
OF_PACKAGES = ("ten-minutes.md", "packages.md")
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
    page.run("-- dev", 1, fill={"cargo run --release --": "quorate"})
    wait_for_dev(page)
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
def rust(_):
    [program] = blocks("docs/i-write-rust.md", "rust")
    assert program in (ROOT / "crates/quorate/examples/embedded.rs").read_text(), "it is the example that tests run"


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
    page.skip("FROM_SOURCE", "'cargo xtask console' runs that program")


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
    etcd = serve("etcd", "--data-dir /var/lib/etcd")
    page.run("etcdctl snapshot save", 1)
    page.skip("systemctl stop", "it gets SIGTERM")
    stop(etcd)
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


@page_of("docs/from-etcd-0.4.md")
def from_etcd_0_4(page):
    page.run("ln -s", 4)
    page.wait("curl 127.0.0.1:4001/v2/machines | grep 4002 | grep 4003")
    page.run("/v2/machines", says='"bar"')
    page.interrupt()
    page.skip("quorate migrate", "there is no etcd 0.4 to write the folder", 2)
    page.run("moved/machine1")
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
    start("weed server -s3 -dir=/var/lib -ip=127.0.0.1 -s3.config=s3.json -master.volumeSizeLimitMB=64 -volume.max=32 -master.telemetry=false")
    page.type("quorate dev")
    wait_for_dev(page)
    page.wait("command curl -s localhost:8333")
    page.type("source quorate-dev/colonies.env; mkdir data; echo 1,2 > data/report.csv")
    page.run("AWS_S3_ENDPOINT", fill={"...": "k", "colonies fs": "<<<yes colonies fs"})
    sh("cmp data/report.csv monday/report.csv")


@page_of("examples/colonies/README.md")
def colonies_example(page):
    sh(f"cp {ROOT}/examples/colonies/* .")
    page.run("server1.sh")
    page.wait(healthy("localhost:50082"))
    page.run("source", says="True")


@page_of("examples/balsa/README.md")
def balsa_example(page):
    sh(f"cp {ROOT}/examples/balsa/*.sh .")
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
    page = Page(path)
    CASES.get(path, lambda _: None)(page)
    page.finish()


found = [file for pattern in ("*.md", "docs/*.md", "examples/*/*.md") for file in sorted(ROOT.glob(pattern))]
paths = [str(file.relative_to(ROOT)) for file in found if file.name not in OF_PACKAGES and blocks(file, "", "sh", "bash")]
main({re.sub(r"^docs/|/README|\.md$", "", path).replace("/", "-"): partial(run, path) for path in paths})
