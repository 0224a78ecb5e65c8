"""The scenarios of scripts/check/kubernetes. After each, the cluster must be whole, and have every acknowledged write."""

import json
import os
import re
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from lib.gate.results import record
from lib.helm.release import CHART, TIMEOUT, Authority, Release, Writer, get, put_secret, redis, run
from lib.node import ROOT, SLOTS

WRITERS = 6
FILLERS = 2000
# The commit of 0.4.0.
PREVIOUS_RELEASE = "5b4db372"
PARENT = """{apiVersion: v2, name: shop, version: 1.0.0,
  dependencies: [{name: coreslot, version: "*", condition: coreslot.enabled}]}"""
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
    title = "kubernetes"
    max_planned_pause = 2

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authorities = [Authority(folder, name) for name in ("old", "new")]
        trusted = folder / "trusted"
        trusted.write_text("".join(authority.ca.read_text() for authority in self.authorities))
        self.release = Release("cache", self.authorities[0], trusted)
        self.writers: list[Writer] = []
        self.too_slow: list[str] = []

    def put_certificate(self, own: Authority, trusted: Path) -> None:
        put_secret("tls", {"tls.crt": own.cert.read_text(), "tls.key": own.key.read_text(), "ca.crt": trusted.read_text()})

    def all_accept(self, **options: object) -> bool:
        return not any(self.logins_fail(**options))

    def logins_fail(self, **options: object) -> list[bool]:
        return [fails(self.release.node(pod, **options).ping, redis.RedisError) for pod in self.release.pods().values()]

    def await_whole(self, shards: int = 3) -> None:
        wait_until(f"{self.release.name} is whole", lambda: self.release.is_whole(shards))

    def another(self, name: str) -> Release:
        """Returns a release that shares the Secrets of the main one, and is not installed yet."""
        release = type(self.release)(name, self.release.authority, self.release.trusted)
        release.password = self.release.password
        return release

    def prepare_namespace(self) -> None:
        run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        run("kubectl", "apply", "--filename=-", text=CLAIM)
        put_secret("logins", {"password": self.release.password, "users.acl": "user app on >app ~* +@read +ping\n"})
        self.put_certificate(self.authorities[0], self.authorities[0].ca)

    def install(self) -> None:
        self.prepare_namespace()
        self.release.upgrade({})
        assert self.release.is_whole(3) and self.all_accept(username="app", password="app")
        assert self.release.settings("cluster-name") == {"default/cache"}
        self.writers = [Writer(self.release, SLOTS * index // WRITERS) for index in range(WRITERS)]
        wait_until("all writers have started", lambda: all(writer.acknowledged for writer in self.writers))

    def reject_bad_values(self) -> None:
        before = get("statefulset", "cache")["metadata"]["generation"]
        for key, value in [("settings.maxmemory", "much"), ("settings.maxmemroy", "1gb"), ("volume.size", "5Gi")]:
            assert fails(lambda: self.release.helm("upgrade", **{key: value})), key  # noqa: B023
        assert get("statefulset", "cache")["metadata"]["generation"] == before

    def grow_and_roll_back(self) -> None:
        good = self.release.revision()
        self.release.upgrade({"shards": "4"})
        assert self.release.is_whole(4)
        self.release.roll_back(good)
        self.release.values["shards"] = "3"

    def grow_and_shrink_without_helm(self) -> None:
        for shards in (4, 3):
            self.release.apply_rendered({"shards": str(shards)})
            self.await_whole(shards)

    def grow_while_locking_out_some_clients(self) -> None:
        self.release.upgrade({"tls.authClients": "false", "settings.proxy-port": "6380"})
        with redis.Redis(self.release.service(), 6380, password=self.release.password) as proxy:
            assert proxy.mset({"a": 1, "b": 2}) and proxy.delete("a", "b") == 2
        self.release.upgrade({"shards": "4", "tls.authClients": "true", "settings.proxy-port": "0"})
        assert self.release.is_whole(4) and self.release.settings("tls-auth-clients") == {"yes"}
        self.release.upgrade({"shards": "3"})

    def grow_while_renaming(self) -> None:
        """The new pods cannot join until the rollout has ended."""
        self.release.upgrade({"shards": "4", "settings.cluster-name": "renamed"})
        assert self.release.is_whole(4) and self.release.settings("cluster-name") == {"renamed"}
        self.release.upgrade({"shards": "3"})

    def require_a_replica_that_a_rollout_would_stop(self) -> None:
        good = self.release.revision()
        self.release.helm("upgrade", **{"settings.min-replicas-to-write": "1"})
        wait_until("the rollout stops", lambda: "min-replicas-to-write" in self.release.keeper_log())
        self.release.roll_back(good)
        assert self.release.settings("min-replicas-to-write") == {"0"}

    def enlarge_volumes(self) -> None:
        before = self.release.uids()
        run("kubectl", "delete", "statefulset", "cache", "--cascade=orphan")
        self.release.upgrade({"volume.size": "20Gi"})
        (claim,) = get("statefulset", "cache")["spec"]["volumeClaimTemplates"]
        assert claim["spec"]["resources"]["requests"]["storage"] == "20Gi"
        assert self.release.uids() == before
        # The size must be in no revision, or leaving it or returning to it would stop pods.
        recreated = self.release.revision()
        assert "replicas: 6" not in run("helm", "get", "manifest", "cache")
        self.release.upgrade({"backup.keep": "8"})
        self.release.roll_back(recreated)
        assert self.release.uids() == before

    def evict_after_rendering_a_misspelled_setting(self) -> None:
        self.release.apply_rendered({"settings.maxmemroy": "1gb"})
        pod = self.release.pod_with_role("slave")
        uid = self.release.uids()[pod]
        wait_until(f"{pod} is evicted", lambda: not fails(lambda: evict(pod)))
        wait_until(f"{pod} is back", lambda: self.release.uids().get(pod, uid) != uid)
        self.await_whole()
        assert "last valid settings" in run("kubectl", "logs", pod)
        assert self.release.settings("maxmemory") == {str(1536 << 20)}
        uid = self.release.uids()[pod]
        self.release.apply_rendered({})
        wait_until(f"{pod} is replaced", lambda: self.release.uids().get(pod, uid) != uid)

    def run_the_recovery_command(self) -> None:
        (command,) = re.findall(r"^ +(kubectl exec .* recover .*)", (ROOT / "docs/kubernetes.md").read_text(), re.MULTILINE)
        assert "nothing to recover" in run(*shlex.split(command))

    def change_the_ca_of_the_api_server(self) -> None:
        def put_ca(file: Path) -> None:
            put_secret("api", {"ca.crt": file.read_text(), "namespace": "default"})

        # Kubernetes would reset its own ca.crt, so the keeper gets another volume in place of its service account's.
        put_ca(self.authorities[0].ca)
        sources = [{"serviceAccountToken": {"path": "token"}}, {"secret": {"name": "api"}}]
        mount = {"name": "api", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}
        pod = {"volumes": [{"name": "api", "projected": {"sources": sources}}]}
        patch = {"spec": {"template": {"spec": pod | {"containers": [{"name": "keeper", "volumeMounts": [mount]}]}}}}
        run("kubectl", "patch", "deployment/cache-keeper", f"--patch={json.dumps(patch)}")
        wait_until("the wrong CA is reported", lambda: "does not verify the server" in self.release.keeper_log())
        put_ca(Path(os.environ["MACHINE"]) / "intermediate.crt")
        wait_until("the keeper is ready", lambda: "up to date" in self.release.keeper_log())
        assert "does not verify the server" in self.release.keeper_log(), "the keeper has restarted"
        run("kubectl", "delete", "deployment/cache-keeper", "--cascade=foreground")
        self.release.upgrade({})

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
        volume = get("pvc", f"data-{broken}")["spec"]["volumeName"]
        (Path(os.environ["MACHINE"]) / "lib" / volume / "appendonlydir").unlink()
        self.release.upgrade({})
        assert not before.items() & self.release.uids().items()

    def delete_all_pods(self) -> None:
        before = self.release.uids()
        # kubectl can wait forever for a pod that is recreated under the same name.
        run("kubectl", "delete", "pods", f"--selector=app.kubernetes.io/instance={self.release.name}", "--wait=false")
        wait_until("the pods have stopped", lambda: not before.items() & self.release.uids().items())

    def back_up_and_restore(self) -> None:
        started = time.monotonic()
        self.release.fill(FILLERS)
        self.release.back_up("backup")
        copy = self.another("copy")
        # The first attempts fail, and meanwhile the new release's own backup joins the series.
        copy.upgrade({"restore.folder": "/backup/nightly", "settings.maxmemory": "5mb"}, wait=False)
        wait_until("the restore fails", lambda: "stopped for the reasons above" in copy.keeper_log())
        time.sleep(20)
        assert 1 <= copy.keeper_log().count("restoring /backup") <= 5, "each attempt downloads the backup"
        copy.back_up("empty")
        copy.upgrade({"settings.maxmemory": "100mb"})
        assert not any(writer.lost(copy, started) for writer in self.writers)
        copy.uninstall()

    def install_again_during_a_restore(self) -> None:
        started = time.monotonic()
        self.release.fill(FILLERS)
        self.release.back_up("filled")
        again = self.another("again")
        # This restore cannot finish, so it is certain to be interrupted.
        too_small = {"settings.maxmemory": "5mb", "keeper.args[0]": "--force"}
        again.upgrade({"restore.folder": "/backup/nightly"} | too_small, wait=False)
        wait_until("the restore has begun", again.filled)
        assert again.filled() < FILLERS
        again.uninstall()
        again = self.another("again")
        again.upgrade({"restore.folder": "/backup/nightly"})
        assert again.filled() == FILLERS and not any(writer.lost(again, started) for writer in self.writers)
        again.uninstall()

    def install_again_with_too_few_shards(self) -> None:
        few = self.another("few")
        few.upgrade({})
        # The pods that the next install omits are then a whole shard.
        few.upgrade({"shards": "4"})
        few.fill(FILLERS)
        few.uninstall()
        few.upgrade({"shards": "3"})
        assert "--discard-lost-slots" not in few.keeper_log()
        wait_until("the fourth shard has left", lambda: few.is_whole(3))
        assert few.filled() == FILLERS
        few.uninstall()

    def lose_the_replica_of_a_full_shard(self) -> None:
        full = self.another("full")
        # OpenShift assigns a user that the image does not know.
        full.upgrade({"settings.maxmemory": "5mb", "runAsUser": "12345"})
        with full.client() as client:
            client.eval("for i = 1, 700 do redis.call('set', KEYS[1] .. i, ('x'):rep(10000)) end", 1, "filler{a}")
            assert fails(lambda: client.set("{a}", 1), redis.exceptions.OutOfMemoryError)
        nodes = {name: full.node(pod) for name, pod in full.pods().items()}

        def copies() -> list[str]:
            return [name for name, node in nodes.items() if node.info()["role"] == "slave" and node.dbsize() == 700]

        wait_until("the replica has the keys", copies)
        (pod,) = copies()
        run("kubectl", "delete", "pvc", f"data-{pod}", "--wait=false")
        run("kubectl", "delete", "pod", pod)
        wait_until("the shard has a replica again", lambda: full.is_whole(3))
        assert full.filled() == 700
        full.uninstall()

    def upgrade_a_dependency_from_the_previous_chart(self) -> None:
        shop = self.another("shop")
        shop.chart, shop.prefix = self.folder / "shop", "coreslot."
        dependency = shop.chart / "charts/coreslot"
        dependency.mkdir(parents=True)
        (shop.chart / "Chart.yaml").write_text(PARENT)
        run("git", "-C", ROOT, "archive", f"--output={self.folder}/chart.tar", f"{PREVIOUS_RELEASE}:tuning/helm")
        run("tar", "-xf", self.folder / "chart.tar", "-C", dependency)
        shop.upgrade({"image.tag": "0.4.0"})
        shop.fill(FILLERS)
        service = shop.service()
        shutil.rmtree(dependency)
        shutil.copytree(CHART, dependency)
        assert fails(lambda: shop.helm("upgrade", fullnameOverride="renamed"))
        shop.upgrade({"image.tag": "1", "enabled": "true"})
        assert shop.is_whole(3) and shop.filled() == FILLERS
        assert shop.service() == service and shop.settings("cluster-name") == {"default/shop"}
        shop.uninstall()

    def plain_manifest_repairs_a_lost_volume(self) -> None:
        run("kubectl", "create", "secret", "generic", "coreslot", "--from-literal=password=secret")
        manifest = (ROOT / "tuning/kubernetes.yaml").read_text().replace("image: coreslot\n", "image: coreslot:1\n")
        run("kubectl", "apply", "--filename=-", text=manifest.replace('cpu: "2", memory: 2Gi', "cpu: 10m, memory: 64Mi"))
        run("kubectl", "wait", "--for=condition=complete", "job/coreslot-create", f"--timeout={TIMEOUT}s")
        run("kubectl", "delete", "pvc", "data-coreslot-1", "--wait=false")
        run("kubectl", "delete", "pod", "coreslot-1")
        wait_until("the pod has rejoined", lambda: get("statefulset", "coreslot")["status"].get("readyReplicas") == 6)
        run("kubectl", "delete", "--filename=-", "--ignore-not-found", text=manifest)

    def play(self, scenario: Callable[[Any], None]) -> None:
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
        assert lost == 0
        if pause <= self.max_planned_pause or name in OUTAGES:
            record("passed", f"{self.title} {name}")
        else:
            # The cluster is whole, so the other scenarios can still run.
            record("failed", f"{self.title} {name}", f"writes paused for {pause:.2f} s")
            self.too_slow.append(name)


SCENARIOS = [
    Scenarios.reject_bad_values,
    Scenarios.grow_and_roll_back,
    Scenarios.grow_and_shrink_without_helm,
    Scenarios.grow_while_locking_out_some_clients,
    Scenarios.grow_while_renaming,
    Scenarios.require_a_replica_that_a_rollout_would_stop,
    Scenarios.enlarge_volumes,
    Scenarios.evict_after_rendering_a_misspelled_setting,
    Scenarios.run_the_recovery_command,
    Scenarios.change_the_ca_of_the_api_server,
    Scenarios.upgrade_image,
    Scenarios.undo_a_setting_that_locks_out_clients,
    Scenarios.rotate_password,
    Scenarios.rotate_certificate,
    Scenarios.evict_every_pod,
    Scenarios.lose_a_volume,
    Scenarios.roll_with_an_unready_replica,
    Scenarios.delete_all_pods,
    Scenarios.back_up_and_restore,
    Scenarios.install_again_during_a_restore,
    Scenarios.install_again_with_too_few_shards,
    Scenarios.lose_the_replica_of_a_full_shard,
    Scenarios.upgrade_a_dependency_from_the_previous_chart,
    Scenarios.plain_manifest_repairs_a_lost_volume,
]
# The scenarios in which clients cannot be served.
OUTAGES = ["install", "undo_a_setting_that_locks_out_clients", "delete_all_pods"]


def main(kind: type[Scenarios], choices: Sequence[Callable[[Any], None]]) -> None:
    known = {scenario.__name__: scenario for scenario in choices}
    if not set(sys.argv[1:]) <= set(known):
        sys.exit(f"choose from: {' '.join(known)}")
    with tempfile.TemporaryDirectory() as folder:
        scenarios = kind(Path(folder))
        try:
            for scenario in [kind.install, *(known[name] for name in sys.argv[1:] or known)]:
                scenarios.play(scenario)
        except Exception:
            print(run("kubectl", "get", "pods", "--output=wide"), flush=True)
            for name in run("helm", "list", "--short").split():
                print(f"the keeper of {name}:", scenarios.another(name).keeper_log(), sep="\n", flush=True)
            raise
        scenarios.release.uninstall()
    if scenarios.too_slow:
        sys.exit(f"writes paused for more than {kind.max_planned_pause} s in: {' '.join(scenarios.too_slow)}")


if __name__ == "__main__":
    main(Scenarios, SCENARIOS)
