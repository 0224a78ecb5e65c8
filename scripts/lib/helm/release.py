"""A release of the Helm chart, its certificates, and cluster clients that write to it. Runs inside the test's Kubernetes."""

import itertools
import json
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from lib.node import ROOT, SLOTS, require

redis = require("redis")
CHART = ROOT / "tuning/helm"
TIMEOUT = 300


def run(*command: str | Path, text: str = "") -> str:
    result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT + 30)
    if result.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))}: {result.stderr.strip()}")
    return result.stdout


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", "--output=json", *what))


def put_secret(name: str, keys: dict[str, str]) -> None:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": keys}
    exists = run("kubectl", "get", "secret", name, "--ignore-not-found")
    run("kubectl", "replace" if exists else "create", "--filename=-", text=json.dumps(secret))


class Authority:
    """A CA, and a certificate that it has signed for both clients and servers."""

    def __init__(self, folder: Path, name: str) -> None:
        self.ca, self.cert, self.key = (folder / f"{name}.{kind}" for kind in ("ca", "crt", "key"))
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90"]
        run(*request, "-subj", f"/CN={name}", "-keyout", f"{self.ca}.key", "-out", self.ca)
        leaf = ["-subj", "/CN=node", "-addext", "basicConstraints=CA:FALSE"]
        run(*request, *leaf, "-CA", self.ca, "-CAkey", f"{self.ca}.key", "-keyout", self.key, "-out", self.cert)


class Release:
    def __init__(self, name: str, authority: Authority, trusted: Path) -> None:
        self.name = name
        self.chart = CHART
        # What the keys of the values start with, if the chart is a dependency.
        self.prefix = ""
        self.authority = authority
        self.trusted = trusted
        self.password = "first $(word)"
        self.values = {"image.repository": "coreslot", "image.tag": "1", "auth.secret": "logins", "tls.secret": "tls"}
        self.values |= {"resources.requests.cpu": "10m", "resources.requests.memory": "64Mi", "settings.pin-cores": "no"}
        self.values |= {"backup.resources.requests.cpu": "10m", "backup.folder": "/backup/nightly", "storage.claim": "backups"}

    def helm(self, *command: str, **changes: str) -> str:
        settings = [f"--set={self.prefix}{key}={value}" for key, value in (self.values | changes).items()]
        return run("helm", *command, self.name, self.chart, *settings)

    def upgrade(self, changes: dict[str, str], wait: bool = True) -> None:
        self.values |= changes
        self.helm("upgrade", "--install", f"--timeout={TIMEOUT}s", *(["--wait"] if wait else []))

    def apply_rendered(self, changes: dict[str, str]) -> None:
        manifest = self.helm("template", "--no-hooks", **changes)
        run("kubectl", "apply", "--server-side", "--force-conflicts", "--field-manager=helm", "--filename=-", text=manifest)

    def revision(self) -> str:
        history = json.loads(run("helm", "history", self.name, "--output=json"))
        return str(max(entry["revision"] for entry in history if entry["status"] == "deployed"))

    def roll_back(self, revision: str) -> None:
        run("helm", "rollback", self.name, revision, "--wait", f"--timeout={TIMEOUT}s")

    def uninstall(self) -> None:
        """Removes the release and its pods. The claims stay."""
        run("helm", "uninstall", self.name, "--wait", "--cascade=foreground")

    def back_up(self, job: str) -> None:
        run("kubectl", "create", "job", job, f"--from=cronjob/{self.name}-backup")
        run("kubectl", "wait", "--for=condition=complete", f"job/{job}", f"--timeout={TIMEOUT}s")

    def pods(self) -> dict[str, Any]:
        selector = f"--selector=app.kubernetes.io/instance={self.name},app.kubernetes.io/component=node"
        return {pod["metadata"]["name"]: pod for pod in get("pods", selector)["items"]}

    def uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def keeper_log(self) -> str:
        with suppress(RuntimeError):
            return run("kubectl", "logs", f"deployment/{self.name}-keeper", "--container=keeper")
        return ""

    def service(self) -> str:
        return str(get("service", self.name)["spec"]["clusterIP"])

    def credentials(self) -> tuple[str, Authority]:
        return self.password, self.authority

    def options(self) -> dict[str, Any]:
        files = {"ssl_ca_certs": self.trusted, "ssl_certfile": self.authority.cert, "ssl_keyfile": self.authority.key}
        options = {"ssl": True, "ssl_check_hostname": False, "password": self.password, "decode_responses": True}
        options |= {"socket_connect_timeout": 0.5, "socket_timeout": 3}
        options |= {"retry": redis.retry.Retry(redis.backoff.NoBackoff(), 0)}
        return options | {name: str(path) for name, path in files.items()}

    def node(self, pod: Any, **changes: object) -> Any:
        return redis.Redis(pod["status"]["podIP"], **self.options() | changes)

    def client(self) -> Any:
        return redis.RedisCluster(self.service(), **self.options())

    def settings(self, name: str) -> set[str]:
        """Returns the values that a directive has on the nodes."""
        return {self.node(pod).config_get(name)[name] for pod in self.pods().values()}

    def fill(self, count: int) -> None:
        """Writes keys of 10 kB each."""
        with self.client() as client:
            for number in range(count):
                client.set(f"filler{number}", "x" * 10_000)

    def filled(self) -> int:
        """Returns how many keys of `fill` the primaries have. Nodes that do not answer count as empty."""
        count = 0
        for pod in self.pods().values():
            with suppress(KeyError, redis.RedisError), self.node(pod) as node:
                if node.info("replication")["role"] == "master":
                    count += len(node.keys("filler*"))
        return count

    def pod_with_role(self, role: str) -> str:
        return next(name for name, pod in self.pods().items() if self.node(pod).info("replication")["role"] == role)

    def is_whole(self, shards: int) -> bool:
        """Returns whether exactly these pods form the cluster and know each other's addresses, and every replica is in sync."""
        pods = self.pods().values()
        with suppress(KeyError, redis.RedisError):
            for pod in pods:
                is_ready = any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"]["conditions"])
                if not is_ready or "deletionTimestamp" in pod["metadata"]:
                    return False
                with self.node(pod) as node:
                    state = node.execute_command("CLUSTER INFO")
                    info = node.info("replication")
                    members = str(node.execute_command("CLUSTER", "NODES"))
                if not all(f" {other['status']['podIP']}:" in members for other in pods):
                    return False
                if [int(state[key]) for key in ("cluster_known_nodes", "cluster_size")] != [2 * shards, shards]:
                    return False
                if info.get("connected_slaves") != 1 and info.get("master_link_status") != "up":
                    return False
            return len(pods) == 2 * shards
        return False


class Writer(threading.Thread):
    """Appends numbers to one list with redis-py's cluster client, and records when each was acknowledged."""

    def __init__(self, release: Release, first_slot: int) -> None:
        super().__init__(daemon=True)
        keys = (f"list{number}" for number in itertools.count())
        self.key = next(key for key in keys if 0 <= redis.crc.key_slot(key.encode()) - first_slot < SLOTS // 100)
        self.release = release
        self.service = release.service()
        self.acknowledged: list[tuple[float, int]] = []
        self.start()

    def connect(self) -> Any:
        return redis.RedisCluster(self.service, **self.release.options())

    def run(self) -> None:
        numbers = itertools.count()
        while True:
            credentials = self.release.credentials()
            with suppress(redis.RedisError, redis.exceptions.RedisClusterException), self.connect() as client:
                # A client that kept revoked credentials would be rejected at its next redirect, in a later scenario.
                while self.release.credentials() == credentials:
                    number = next(numbers)
                    client.rpush(self.key, number)
                    self.acknowledged.append((time.monotonic(), number))
                    time.sleep(0.05)
            time.sleep(0.05)

    def longest_pause(self, since: float) -> float:
        times = [since, *(at for at, _ in self.acknowledged if at > since), time.monotonic()]
        return max(end - start for start, end in itertools.pairwise(times))

    def lost(self, release: Release, until: float) -> set[int]:
        expected = {number for at, number in self.acknowledged if at < until}
        assert expected, f"no write to {self.key} was acknowledged"
        with release.client() as client:
            return expected - set(map(int, client.lrange(self.key, 0, -1)))
