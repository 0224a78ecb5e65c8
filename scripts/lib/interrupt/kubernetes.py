"""As much of Kubernetes as the keeper uses: one StatefulSet whose pods are real nodes, Secrets, and their API over HTTPS."""

from __future__ import annotations

import base64
import json
import ssl
import subprocess
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from uuid import uuid4

from lib.interrupt import gate
from lib.interrupt.testbed import PASSWORD, Host, Testbed

NAME = "cache"
SECRET = "logins"
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
HTTP_PORT = 9121
PROBE_SECONDS = 1
Document = dict[str, Any]


def mount_service_account() -> None:
    """Call this only in a private mount namespace."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/var/run"], check=True)
    ACCOUNT.mkdir(parents=True)
    (ACCOUNT / "namespace").write_text("default")
    (ACCOUNT / "token").write_text("token")
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=api"]
    files = ["-keyout", str(ACCOUNT / "api.key"), "-out", str(ACCOUNT / "ca.crt")]
    subprocess.run([*request, "-addext", "subjectAltName=IP:127.0.0.1", *files], check=True, capture_output=True)


@dataclass
class Pod:
    revision: str
    uid: str = field(default_factory=lambda: str(uuid4()))
    host: Host | None = None
    is_ready: bool = False
    is_terminating: bool = False
    probed: float = 0

    def document(self, ordinal: int) -> Document:
        metadata = {"name": f"{NAME}-{ordinal}", "uid": self.uid, "labels": {"controller-revision-hash": self.revision}}
        status = {
            "podIP": self.host and self.host.ip,
            "containerStatuses": [{"name": "coreslot", "state": {"running" if self.host else "waiting": {}}}],
            "conditions": [{"type": "Ready", "status": str(self.is_ready)}],
        }
        return {"metadata": metadata | {"deletionTimestamp": "now" if self.is_terminating else None}, "status": status}


class Kubernetes:
    """A release of the chart, without its keeper. A pod keeps its address and its volume."""

    def __init__(self, bed: Testbed, settings: str = "appendonly yes") -> None:
        self._bed, self._settings = bed, settings
        self._lock = threading.RLock()
        self._volumes: dict[int, Host] = {}
        self._pods: dict[int, Pod] = {}
        self._secrets = {SECRET: {"password": base64.b64encode(PASSWORD.encode()).decode()}, f"{NAME}-state": {}}
        self._replicas = 1
        self._revision = "first"
        self._failure: BaseException | None = None
        self._stopped = threading.Event()
        server = Server(self, bed.gate)
        bed.environment |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.server_port)}
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        kubelet = threading.Thread(target=self._run_kubelet, daemon=True)
        kubelet.start()
        for callback in (server.server_close, server.shutdown, kubelet.join, self._stopped.set):
            bed.cleanup.callback(callback)

    def hosts(self) -> list[Host]:
        """Returns the nodes of the running pods that have the current template."""
        with self._lock:
            return [pod.host for pod in self._pods.values() if pod.host and pod.revision == self._revision]

    def check_running(self) -> None:
        if self._failure:
            raise self._failure

    def change_template(self) -> None:
        self._revision = "second"

    def reinstall(self) -> None:
        """Deletes all but the volumes and the operator's Secret, like `helm uninstall`, and installs again."""
        with self._lock:
            for pod in self._pods.values():
                if pod.host:
                    pod.host.shut_down()
            self._pods, self._replicas = {}, 1
            self._secrets[f"{NAME}-state"] = {}

    def _run_kubelet(self) -> None:
        try:
            while not self._stopped.wait(0.3):
                with self._lock:
                    for ordinal in sorted({*self._pods, *range(self._replicas)}):
                        self._reconcile(ordinal)
        except BaseException as error:
            self._failure = error

    def _reconcile(self, ordinal: int) -> None:
        """Takes a pod one state further, so that the keeper can see each state."""
        pod = self._pods.setdefault(ordinal, Pod(self._revision))
        if pod.is_terminating:
            if pod.host:
                pod.host.shut_down()
            del self._pods[ordinal]
        elif ordinal >= self._replicas:
            pod.is_terminating = True
        elif pod.host:
            if pod.is_ready and time.monotonic() < pod.probed + PROBE_SECONDS:
                return
            pod.probed = time.monotonic()
            with suppress(OSError), closing(HTTPConnection(pod.host.ip, HTTP_PORT, timeout=10)) as probe:
                probe.request("GET", "/readyz?shard")
                pod.is_ready = probe.getresponse().status == 200
        elif logins := self._secrets[f"{NAME}-state"].get("node.conf"):
            pod.host = self._start(ordinal, base64.b64decode(logins))

    def _start(self, ordinal: int, logins: bytes) -> Host:
        (path := self._bed.folder / "logins.conf").write_bytes(logins)
        if ordinal in self._volumes:
            self._volumes[ordinal].start()
        else:
            ip = self._bed.next_ip()
            settings = f"include {path}\n{self._settings}\nhttp-port {HTTP_PORT}\nhttp-bind {ip}\n"
            (self._volumes[ordinal],) = self._bed.start(1, f"{settings}cluster-announce-hostname {NAME}-{ordinal}.invalid\n")
        return self._volumes[ordinal]

    def respond(self, method: str, path: list[str], body: Document) -> tuple[int, Document]:
        """Answers a request. `path` is what follows the namespace."""
        with self._lock:
            match method, *path:
                case "GET", "secrets", name if name in self._secrets:
                    return 200, {"data": dict(self._secrets[name])}
                case "PATCH", "secrets", name if name in self._secrets:
                    merged = self._secrets[name] | body["data"]
                    self._secrets[name] = {key: value for key, value in merged.items() if value is not None}
                    return 200, {}
                case "GET", "statefulsets", _:
                    spec = {"replicas": self._replicas, "selector": {"matchLabels": {"app": NAME}}}
                    status = {"observedGeneration": 1, "updateRevision": self._revision}
                    return 200, {"metadata": {"generation": 1}, "spec": spec, "status": status}
                case "PATCH", "statefulsets", _, "scale":
                    self._replicas = body["spec"]["replicas"]
                    return 200, {}
                case "GET", "pods":
                    return 200, {"items": [pod.document(ordinal) for ordinal, pod in self._pods.items()]}
                case "POST", "pods", name, "eviction":
                    return self._delete(name, body["deleteOptions"], is_eviction=True)
                case "DELETE", "pods", name:
                    return self._delete(name, body, is_eviction=False)
            self._failure = NotImplementedError(f"the mock of Kubernetes lacks {method} {'/'.join(path)}")
            return 404, {"message": str(self._failure)}

    def _delete(self, name: str, options: Document, is_eviction: bool) -> tuple[int, Document]:
        pod = self._pods.get(int(name.rpartition("-")[2]))
        if not pod or pod.uid != options["preconditions"]["uid"]:
            return 409, {"message": "the pod has been replaced"}
        available = sum(other.is_ready and not other.is_terminating for other in self._pods.values() if other is not pod)
        if is_eviction and available < self._replicas - 1:
            return 429, {"message": "the disruption budget does not allow that"}
        if pod.host and not pod.is_terminating:
            self._bed.excuse(pod.host)
        pod.is_terminating = True
        return 200, {}


class Server(ThreadingHTTPServer):
    def __init__(self, kubernetes: Kubernetes, gate_path: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.kubernetes, self.gate = kubernetes, gate_path
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(ACCOUNT / "ca.crt", ACCOUNT / "api.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)


class Handler(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):  # the keeper was killed
            super().handle()

    def respond(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        path = self.path.partition("?")[0].partition("/namespaces/default/")[2].split("/")
        step = f"{self.command}-{path[2] if path[2:] else path[0]}"
        if self.command != "GET" and not gate.ask(self.server.gate, step, path[1]):
            raise ConnectionAbortedError
        status, document = self.server.kubernetes.respond(self.command, path, body)
        text = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_PATCH = do_POST = do_DELETE = respond

    def log_message(self, *_: object, **__: object) -> None:
        pass
