"""`cargo xtask monitoring`: tests the alert rules, dashboards and traces.

Alerts and dashboards run in a real Prometheus. Traces are decoded with OpenTelemetry's protobuf definitions.
"""

import json
import os
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

import grpc
from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

import dashboards
from sandbox import ROOT, certificate, eventually, main, sh, start, stop

RULES = ROOT / "packaging/monitoring/alerts.yml"
EXPIRY = "quorate_certificate_expiry_timestamp_seconds"
# These metrics exist only with TLS, an active alarm, a projection and a PostgreSQL history, respectively.
CONDITIONAL_METRICS = {
    EXPIRY,
    "etcd_debugging_server_alarms",
    "quorate_projection_faulted",
    "quorate_colonies_history_backlog",
}


def query(expression):
    """Evaluates a PromQL expression and returns its values, without NaNs."""
    with urlopen("http://127.0.0.1:9090/api/v1/query?" + urlencode({"query": expression})) as response:
        values = [series["value"][1] for series in json.load(response)["data"]["result"]]
    return [float(value) for value in values if value != "NaN"]


def scrape(jobs):
    """Starts Prometheus and waits until all targets are up. `jobs` maps each job name to three ports."""
    jobs = [
        {"job_name": job, "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in ports]}]}
        for job, ports in jobs.items()
    ]
    intervals = {"scrape_interval": "3s", "evaluation_interval": "3s"}
    Path("prometheus.yml").write_text(
        json.dumps({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": jobs})
    )
    start("prometheus --config.file=prometheus.yml --storage.tsdb.path=series")
    eventually(lambda: query("sum(up)") == [3 * len(jobs)])


def check_queries(source, expressions, job):
    """Checks that each dashboard query returns data, after substituting Grafana's variables."""
    assert len(expressions) > 10, f"the queries of {source} were not found"
    for expression in expressions:
        expanded = re.sub(r"\$(job|cluster)", job, expression).replace("$__rate_interval", "10m")
        print(expanded, flush=True)
        eventually(lambda: bool(query(expanded)))
    print(f"note: {len(expressions)} queries of {source}")


def rules():
    """Every alert rule has a promtool test, and the tests pass."""
    cases = ROOT / "interop/prometheus/quorate_test.yml"
    assert re.findall(r"alert: (\w+)", RULES.read_text()) == re.findall(
        r'alertname="(\w+)', cases.read_text()
    )
    sh(f"promtool check rules {RULES}; promtool test rules {cases}")


def dashboard():
    """The dashboard is valid, and the validator detects each of several planted mistakes."""
    text = (ROOT / "packaging/monitoring/dashboard.json").read_text()
    assert not dashboards.validate(text), "\n".join(dashboards.validate(text))
    for right, wrong in (
        ('"stat"', '"stats"'),
        ("textMode", "txtMode"),
        ('"graphMode": "none"', '"graphMode": "no"'),
        ("$job", "$jobs"),
        ('"unit": "none"', '"unit": "no"'),
        ('"x": 4', '"x": 3'),
        ('"instant": true', '"instant": 1'),
        ('"refresh": 2', '"refresh": 7'),
    ):
        assert dashboards.validate(text.replace(right, wrong, 1)), f"the validator accepts {wrong}"


def certificates():
    """The expiry metric changes when the certificate is renewed."""

    def is_expiry_reported():
        end = sh('date +%s -d "$(openssl x509 -in m.pem -noout -enddate | cut -d= -f2)"').strip()
        reported = sh(f"curl -s 127.0.0.1:2381/metrics | grep ^{EXPIRY}")
        return reported.splitlines() == [f'{EXPIRY}{{port="{port}"}} {end}' for port in ("client", "peer")]

    certificate("m.pem", "m.key", "IP:127.0.0.1")
    start(
        "quorate server --{,peer-}{cert-file=m.pem,key-file=m.key} --peer-trusted-ca-file ca.pem "
        "--listen-metrics-urls http://127.0.0.1:2381 "
        "--{listen,advertise}-client-urls=https://127.0.0.1:2379 "
        "--{listen,initial-advertise}-peer-urls=https://127.0.0.1:2380"
    )
    eventually(is_expiry_reported)
    sh("openssl req -x509 -key m.key -subj /CN=renewed -days 90 -out new.pem; mv new.pem m.pem")
    eventually(is_expiry_reported)


def etcd():
    """The queries of etcd's dashboards return data, and Quorate's alerts fire as members are killed."""
    cluster = ",".join(f"m{n}=http://127.0.0.1:238{n}" for n in range(3))
    members = [
        start(
            f"quorate server --name m{n} --initial-cluster {cluster} "
            f"--{{listen,advertise}}-client-urls=http://127.0.0.1:237{n} "
            f"--{{listen,initial-advertise}}-peer-urls=http://127.0.0.1:238{n}"
        )
        for n in range(3)
    ]
    scrape({"quorate-etcd": [2370, 2371, 2372]})
    eventually(sh, "quorate ctl --endpoints 127.0.0.1:2370 put a b")
    sh("! quorate ctl --endpoints 127.0.0.1:2370 user delete nobody")
    sh("quorate backup all.backup --from http://127.0.0.1:2370")
    sources = Path(os.environ["SOURCE_OF_ETCD"], "contrib/mixin/dashboards").iterdir()
    queries = {text for file in sources for text in re.findall(r"'(.*\$cluster.*)' %", file.read_text())}
    queries = {re.sub(r"%(\(clusterLabel\))?s=", "job=", text) for text in queries}
    check_queries(
        "etcd's mixin",
        [re.sub(r"%(\(etcd_selector\))?s", 'job=~".*etcd.*"', text) for text in queries],
        "quorate-etcd",
    )
    eventually(lambda: not query("ALERTS"))
    for member, alerts in zip(members, ([1], [2, 1])):
        member.kill()
        eventually(
            lambda: (
                query('count(ALERTS{alertname="QuorateMemberDown"})')
                + query('ALERTS{alertname="QuorateNoQuorum"}')
                == alerts
            )
        )


def dashboard_queries():
    """The queries of Quorate's dashboard return data on both the etcd and the Event Store ports."""
    start("quorate dev")
    scrape({"quorate-keys": [2379, 2389, 2399], "quorate-events": [2383, 2393, 2403]})
    eventually(
        sh, "source quorate-dev/colonies.env; quorate colonies function exec --func hello --targettype cli"
    )
    sh("quorate ctl put a b; quorate ctl snapshot save backup.db")
    client = KurrentDBClient("kdb://127.0.0.1:2383?tls=false")
    client.append_to_stream(
        "s", current_version=StreamState.ANY, events=[NewEvent(type="T", data=b"1") for _ in range(3)]
    )
    client.create_subscription_to_stream("g", "s")
    etcd_queries, eventstore_queries = [], []
    for panel in json.loads((ROOT / "packaging/monitoring/dashboard.json").read_text())["panels"]:
        for expression in (target["expr"] for target in panel.get("targets", [])):
            if "quorate_persistent_subscription_" not in expression:
                etcd_queries.append(expression)
            if not re.search("grpc_|mvcc_|_request_", expression):
                eventstore_queries.append(expression)
    check_queries("Quorate's dashboard on etcd ports", etcd_queries, "quorate-keys")
    check_queries("Quorate's dashboard on Event Store ports", eventstore_queries, "quorate-events")
    eventually(lambda: query('quorate_colonies_processes{state="waiting"}') == [1] * 6)
    eventually(lambda: query('ALERTS{alertname="QuoratePersistentSubscriptionHasNoConsumers",stream="s",group="g"}') == [1])
    for metric in set(re.findall(r"(\w+)\{job", RULES.read_text())) - CONDITIONAL_METRICS:
        assert query(metric), f"an alert uses {metric}, which is not exported"


def traces():
    """A sampled request joins the client's trace, and its spans contain the key but not the value."""
    spans = []

    class Receiver(trace_service_pb2_grpc.TraceServiceServicer):
        def Export(self, request, _):
            spans.extend(
                span
                for resource in request.resource_spans
                for scope in resource.scope_spans
                for span in scope.spans
            )
            return trace_service_pb2.ExportTraceServiceResponse()

    receiver = grpc.server(ThreadPoolExecutor(1))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Receiver(), receiver)
    receiver.add_insecure_port("127.0.0.1:4317")
    receiver.start()
    member = start("quorate server --enable-distributed-tracing")
    eventually(sh, "quorate ctl put not traced")
    put = grpc.insecure_channel("127.0.0.1:2379").unary_unary("/etcdserverpb.KV/Put")
    trace, parent = "ab" * 16, "cd" * 8
    for sampled in ("00", "01"):
        put(b"\x0a\x05color\x12\x06secret", metadata=[("traceparent", f"00-{trace}-{parent}-{sampled}")])
    eventually(lambda: len(spans) >= 2)
    stop(member)
    inner, outer = spans
    assert (outer.name, outer.trace_id.hex(), outer.parent_span_id.hex()) == (
        "etcdserverpb.KV/Put",
        trace,
        parent,
    )
    assert inner.parent_span_id == outer.span_id and outer.start_time_unix_nano < outer.end_time_unix_nano
    assert "color" in str(spans) and "secret" not in str(spans)
    check_traces_of_other_apis(spans)


def check_traces_of_other_apis(spans):
    def attributes(name):
        span = eventually(lambda: next((span for span in spans if span.name == name), False))
        return {item.key: item.value.string_value or item.value.int_value for item in span.attributes}

    assert "HOST:PORT" in sh("! QUORATE_TRACING_ADDRESS=http://a:1 quorate eventstore --insecure")
    os.environ.update(QUORATE_TRACING_ADDRESS="127.0.0.1:4317", QUORATE_TRACING_SAMPLING_RATE="1000000")
    for command in (
        "quorate etcd2 -name m -data-dir tree",
        "quorate eventstore --insecure --ext-tcp-port 1113",
        f"{ROOT}/examples/balsa/startn1.sh",
        *(f"{ROOT}/examples/colonies/server{n}.sh" for n in (1, 2)),
    ):
        start(command)
    eventually(
        sh,
        f"""curl -fs 127.0.0.1:4001/v2/keys/color -XPUT -d value=secret; curl -fs '127.0.0.1:8000/set?key=k&value=secret'
        curl -fs 127.0.0.1:2113/streams/s -d '"secret"' -H Content-Type:application/json -H ES-EventType:T
        source {ROOT}/examples/colonies/env; quorate colonies colony ls""",
    )
    assert KurrentDBClient("kdb://127.0.0.1:2113?tls=false").get_stream("s")
    with socket.create_connection(("127.0.0.1", 1113)) as tcp_client:
        tcp_client.sendall(b"\x12\0\0\0\xf2\0" + bytes(16))
        assert attributes("tcp/Authenticate")["quorate.api"] == "eventstore"
    for name, api in (
        ("PUT /v2/keys", "etcd2"),
        ("GET /set", "balsa"),
        ("POST /streams", "eventstore"),
        ("colonies/getcoloniesmsg", "colonies"),
    ):
        assert attributes(name)["quorate.api"] == api
    assert attributes("event_store.client.streams.Streams/Read")["rpc.grpc.status_code"] == 0, (
        "the span must include the gRPC trailers"
    )
    assert "secret" not in str(spans)


main({case.__name__: case for case in (rules, dashboard, certificates, etcd, dashboard_queries, traces)})
