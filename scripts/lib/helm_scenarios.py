"""The scenarios of scripts/check/kubernetes. After each, the cluster must be whole, and have every acknowledged write."""

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from lib.gate.results import record
from lib.helm_release import TIMEOUT, Authority, Release, Writer, get, put_secret, redis, run
from lib.node import ROOT, SLOTS

MAX_PLANNED_PAUSE = 2
WRITERS = 6
CLAIM = """---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}"""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(1)


def fails(action: Callable[[], object], expected: type[Exception] = RuntimeError) -> bool:
    with suppress(expected):
        action()
        return False
    return True


def evict(pod: str) -> None:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
    run("kubectl", "create", "--raw", path, "--filename=-", text=json.dumps(eviction))


class Scenarios:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authorities = [Authority(folder, name) for name in ("old", "new")]
        trusted = folder / "trusted"
        trusted.write_text("".join(authority.ca.read_text() for authority in self.authorities))
        self.release = Release("cache", self.authorities[0], trusted)
        self.writers: list[Writer] = []

    def put_certificate(self, own: Authority, trusted: Path) -> None:
        put_secret("tls", {"tls.crt": own.cert.read_text(), "tls.key": own.key.read_text(), "ca.crt": trusted.read_text()})

    def all_accept(self, **options: object) -> bool:
        return not any(self.logins_fail(**options))

    def logins_fail(self, **options: object) -> list[bool]:
        return [fails(self.release.node(pod, **options).ping, redis.RedisError) for pod in self.release.pods().values()]

    def await_whole(self, shards: int = 3) -> None:
        wait_until(f"{shards} shards are whole", lambda: self.release.is_whole(shards))

    def install(self) -> None:
        run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        run("kubectl", "create", "--filename=-", text=CLAIM)
        put_secret("logins", {"password": self.release.password, "users.acl": "user app on >app ~* +@read +ping\n"})
        self.put_certificate(self.authorities[0], self.authorities[0].ca)
        self.release.upgrade({})
        assert self.release.is_whole(3) and self.all_accept(username="app", password="app")
        self.writers = [Writer(self.release, SLOTS * index // WRITERS) for index in range(WRITERS)]
        wait_until("all writers have started", lambda: all(writer.acknowledged for writer in self.writers))

    def reject_bad_values(self) -> None:
        before = get("statefulset", "cache")["metadata"]["generation"]
        for key, value in [("settings.maxmemory", "much"), ("settings.maxmemroy", "1gb"), ("volume.size", "5Gi")]:
            assert fails(lambda: self.release.helm("upgrade", **{key: value})), key  # noqa: B023
        assert get("statefulset", "cache")["metadata"]["generation"] == before

    def grow_and_roll_back(self) -> None:
        revision = json.loads(run("helm", "history", "cache", "--output=json"))
        good = max(entry["revision"] for entry in revision if entry["status"] == "deployed")
        self.release.upgrade({"shards": "4"})
        assert self.release.is_whole(4)
        run("helm", "rollback", "cache", str(good), "--wait", f"--timeout={TIMEOUT}s")
        self.release.values["shards"] = "3"

    def grow_and_shrink_without_helm(self) -> None:
        for shards in (4, 3):
            manifest = self.release.helm("template", "--no-hooks", shards=str(shards))
            run("kubectl", "apply", "--server-side", "--force-conflicts", "--field-manager=helm", "--filename=-", text=manifest)
            self.await_whole(shards)

    def upgrade_image(self) -> None:
        self.release.upgrade({"image.tag": "2"})
        assert {pod["spec"]["containers"][0]["image"] for pod in self.release.pods().values()} == {"coreslot:2"}

    def undo_a_setting_that_locks_out_clients(self) -> None:
        self.release.helm("upgrade", **{"settings.maxmemory-clients": "10"})
        wait_until("the rollout stops", lambda: "connection was closed" in self.release.keeper_log())
        self.release.upgrade({})

    def rotate_password(self) -> None:
        old = self.release.password
        put_secret("logins", {"password": "second", "previous-password": old, "users.acl": "user app nonsense"})
        wait_until("the invalid Secret is reported", lambda: "is ignored" in self.release.keeper_log())
        assert self.all_accept(username="app", password="app")
        put_secret("logins", {"password": "second", "previous-password": old})
        wait_until("the new password works", lambda: self.all_accept(password="second"))
        assert self.all_accept()
        self.release.password = "second"
        put_secret("logins", {"password": "second"})
        wait_until("the old password is rejected", lambda: all(self.logins_fail(password=old)))
        assert all(self.logins_fail(username="app", password="app"))

    def rotate_certificate(self) -> None:
        old, new = self.authorities
        self.put_certificate(old, self.release.trusted)
        wait_until("the new CA is trusted", lambda: self.all_accept(ssl_certfile=str(new.cert), ssl_keyfile=str(new.key)))
        self.release.authority = new
        self.put_certificate(new, self.release.trusted)
        wait_until("the new certificate is served", lambda: self.all_accept(ssl_ca_certs=str(new.ca)))
        self.put_certificate(new, new.ca)
        wait_until("the old CA is gone", lambda: all(self.logins_fail(ssl_certfile=str(old.cert), ssl_keyfile=str(old.key))))

    def evict_every_pod(self) -> None:
        """Retries as `kubectl drain` does, so that only the disruption budget sets the pace."""
        for pod in self.release.pods():
            wait_until(f"{pod} is evicted", lambda: not fails(lambda: evict(pod)))  # noqa: B023

    def lose_a_volume(self) -> None:
        pod = self.release.pod_with_role("master")
        volume = get("pvc", f"data-{pod}")["spec"]["volumeName"]
        run("kubectl", "delete", "pvc", f"data-{pod}", "--wait=false")
        run("kubectl", "delete", "pod", pod)
        self.await_whole()
        assert get("pvc", f"data-{pod}")["spec"]["volumeName"] != volume

    def roll_with_an_unready_replica(self) -> None:
        broken = self.release.pod_with_role("slave")
        # A node cannot start if its snapshot or AOF is unreadable.
        run("kubectl", "exec", broken, "--", "sh", "-c", "mv appendonlydir moved && touch appendonlydir")
        run("kubectl", "delete", "pod", broken)
        before = {name: uid for name, uid in self.release.uids().items() if name != broken}
        self.release.upgrade({"settings.timeout": "600"}, wait=False)
        wait_until("the keeper waits", lambda: f"waiting: pod {broken.split('-')[1]} is not ready" in self.release.keeper_log())
        time.sleep(10)
        assert before.items() <= self.release.uids().items()
        assert all(fails(lambda: evict(pod)) for pod in before)  # noqa: B023
        (Path(os.environ["VOLUMES"]) / get("pvc", f"data-{broken}")["spec"]["volumeName"] / "appendonlydir").unlink()
        self.release.upgrade({})
        assert not before.items() & self.release.uids().items()

    def delete_all_pods(self) -> None:
        run("kubectl", "delete", "pods", "--selector=app.kubernetes.io/instance=cache")

    def back_up_and_restore(self) -> None:
        started = time.monotonic()
        run("kubectl", "create", "job", "backup", "--from=cronjob/cache-backup")
        run("kubectl", "wait", "--for=condition=complete", "job/backup", f"--timeout={TIMEOUT}s")
        copy = Release("copy", self.release.authority, self.release.trusted)
        copy.password = self.release.password
        # The first attempts fail, and meanwhile the new release's own backup joins the series.
        copy.upgrade({"restore.folder": "/backup/nightly", "settings.maxmemory": "1"}, wait=False)
        wait_until("the restore fails", lambda: "stopped for the reasons above" in copy.keeper_log())
        run("kubectl", "create", "job", "empty", "--from=cronjob/copy-backup")
        run("kubectl", "wait", "--for=condition=complete", "job/empty", f"--timeout={TIMEOUT}s")
        copy.upgrade({"settings.maxmemory": "100mb"})
        assert not any(writer.lost(copy, started) for writer in self.writers)
        run("helm", "uninstall", "copy", "--wait")

    def plain_manifest_repairs_a_lost_volume(self) -> None:
        run("kubectl", "create", "secret", "generic", "coreslot", "--from-literal=password=secret")
        manifest = (ROOT / "tuning/kubernetes.yaml").read_text().replace("image: coreslot\n", "image: coreslot:1\n")
        run("kubectl", "apply", "--filename=-", text=manifest.replace('cpu: "2", memory: 2Gi', "cpu: 10m, memory: 64Mi"))
        run("kubectl", "wait", "--for=condition=complete", "job/coreslot-create", f"--timeout={TIMEOUT}s")
        run("kubectl", "delete", "pvc", "data-coreslot-1", "--wait=false")
        run("kubectl", "delete", "pod", "coreslot-1")
        wait_until("the pod has rejoined", lambda: get("statefulset", "coreslot")["status"].get("readyReplicas") == 6)
        run("kubectl", "delete", "--filename=-", "--ignore-not-found", text=manifest)

    def play(self, scenario: Callable[["Scenarios"], None]) -> None:
        name = scenario.__name__
        print(f"{name} ...", flush=True)
        start = time.monotonic()
        scenario(self)
        self.await_whole()
        end = time.monotonic()
        wait_until("all writers have resumed", lambda: all(writer.acknowledged[-1][0] > end for writer in self.writers))
        pause = max(writer.longest_pause(start) for writer in self.writers)
        lost = sum(len(writer.lost(self.release, end)) for writer in self.writers)
        total = sum(len(writer.acknowledged) for writer in self.writers)
        print(f"  took {end - start:.0f} s, longest pause {pause:.2f} s, {lost} of {total} writes lost", flush=True)
        assert lost == 0 and (pause <= MAX_PLANNED_PAUSE or scenario in OUTAGES)
        record("passed", f"kubernetes {name}")


SCENARIOS = [
    Scenarios.reject_bad_values,
    Scenarios.grow_and_roll_back,
    Scenarios.grow_and_shrink_without_helm,
    Scenarios.upgrade_image,
    Scenarios.undo_a_setting_that_locks_out_clients,
    Scenarios.rotate_password,
    Scenarios.rotate_certificate,
    Scenarios.evict_every_pod,
    Scenarios.lose_a_volume,
    Scenarios.roll_with_an_unready_replica,
    Scenarios.delete_all_pods,
    Scenarios.back_up_and_restore,
    Scenarios.plain_manifest_repairs_a_lost_volume,
]
# The scenarios in which clients cannot be served.
OUTAGES = [Scenarios.install, Scenarios.undo_a_setting_that_locks_out_clients, Scenarios.delete_all_pods]


def main() -> None:
    known = {scenario.__name__: scenario for scenario in SCENARIOS}
    if not set(sys.argv[1:]) <= set(known):
        sys.exit(f"choose from: {' '.join(known)}")
    with tempfile.TemporaryDirectory() as folder:
        scenarios = Scenarios(Path(folder))
        try:
            for scenario in [Scenarios.install, *(known[name] for name in sys.argv[1:] or known)]:
                scenarios.play(scenario)
        except Exception:
            print(run("kubectl", "get", "pods", "--output=wide"), scenarios.release.keeper_log(), flush=True)
            raise


if __name__ == "__main__":
    main()
