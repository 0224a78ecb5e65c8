"""The scenarios of `scripts/check/kubernetes group`. One client writes through the Service, and one uses Sentinel discovery."""

import time
from base64 import b64decode
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from lib.helm.release import Authority, Release, Writer, get, put_secret, redis, run
from lib.helm.scenarios import FILLERS, Scenarios, evict, fails, main, wait_until
from lib.node import SLOTS

SENTINEL_PORT = 26379


class Group(Release):
    def __init__(self, name: str, authority: Authority, trusted: Path) -> None:
        super().__init__(name, authority, trusted)
        self.values |= {"mode": "group", "replicas": "1", "group.resources.requests.cpu": "10m"}
        self.values["backup.folder"] = "/backup/group"

    def options(self) -> dict[str, Any]:
        return super().options() | {"ssl": bool(self.values["tls.secret"])}

    def client(self) -> Any:
        return redis.Redis(self.service(), **self.options())

    def pod_with_role(self, role: str) -> str:
        wanted = {"master": "primary", "slave": "replica"}.get(role, role)
        return next(name for name, pod in self.pods().items() if self.node(pod).info("replication")["group_role"] == wanted)

    def secret(self) -> str:
        return b64decode(get("secret", f"{self.name}-state")["data"]["group-secret"]).decode()

    def is_whole(self, shards: int = 1) -> bool:
        """Returns whether exactly the declared pods are the voters, all are ready, and only the primary is in the Service."""
        replicas = int(self.values["replicas"])
        expected = ["primary"] + ["replica"] * replicas + ["witness"] * (replicas % 2)
        roles = []
        with suppress(KeyError, redis.RedisError):
            for pod in self.pods().values():
                is_ready = any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"]["conditions"])
                if not is_ready or "deletionTimestamp" in pod["metadata"]:
                    return False
                with self.node(pod) as node:
                    info = node.info("replication")
                if (info["group_state"], info["group_is_voter"], info["group_voters"]) != ("ok", 1, len(expected)):
                    return False
                if ("coreslot/primary-of" in pod["metadata"]["labels"]) != (info["group_role"] == "primary"):
                    return False
                roles.append(info["group_role"])
            return sorted(roles) == expected
        return False


class ServiceWriter(Writer):
    """Like most applications, it keeps its connection after an error such as READONLY."""

    @cached_property
    def client(self) -> Any:
        return redis.Redis(self.service, **self.release.options())

    def connect(self) -> Any:
        return nullcontext(self.client)


class SentinelWriter(Writer):
    @cached_property
    def discovery(self) -> tuple[str, int]:
        return get("service", f"{self.release.name}-sentinel")["spec"]["clusterIP"], SENTINEL_PORT

    def connect(self) -> Any:
        options = self.release.options()
        sentinel = redis.Sentinel([self.discovery], sentinel_kwargs=options | {"password": None}, **options)
        return sentinel.master_for(self.release.name)


class GroupScenarios(Scenarios):
    title = "kubernetes group"
    # Includes the time that Kubernetes takes to change the Service.
    max_planned_pause = 5

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.release = self.group = Group("group", self.release.authority, self.release.trusted)

    def install(self) -> None:
        self.prepare_namespace()
        self.group.upgrade({})
        self.await_whole()
        assert len(self.group.secret()) == 64 and self.group.settings("group-secret") == {self.group.secret()}
        self.writers = [ServiceWriter(self.group, 0), SentinelWriter(self.group, SLOTS // 2)]
        wait_until("all writers have started", lambda: all(writer.acknowledged for writer in self.writers))

    def reject_bad_values(self) -> None:
        for key, value in [("settings.maxmemory", "much"), ("mode", "cluster"), ("group.name", "other")]:
            assert fails(lambda: self.group.helm("upgrade", **{key: value})), key  # noqa: B023

    def upgrade_image(self) -> None:
        secret = self.group.secret()
        super().upgrade_image()
        assert self.group.settings("group-secret") == {secret}

    def keep_a_majority(self) -> None:
        witness = self.group.pod_with_role("witness")
        copies = [pod for pod in self.group.pods() if pod != witness]
        wait_until("the witness is evicted", lambda: not fails(lambda: evict(witness)))
        assert all(fails(lambda: evict(pod)) for pod in copies)  # noqa: B023

    def fail_over_without_the_keeper(self) -> None:
        def replace_primary(command: str) -> None:
            former = self.group.pod_with_role("primary")
            with suppress(redis.ConnectionError):
                self.group.node(self.group.pods()[former]).execute_command(*command.split())
            wait_until("another pod is labeled", lambda: "coreslot/primary-of" not in get("pod", former)["metadata"]["labels"])
            self.await_whole()
            assert self.group.pod_with_role("primary") != former
            now = time.monotonic()
            wait_until("all writers have followed", lambda: all(writer.acknowledged[-1][0] > now for writer in self.writers))

        run("kubectl", "delete", "deployment/group-keeper", "--cascade=foreground")
        # The former primary keeps running, so a client can reconnect to it before the Service has changed.
        replace_primary("FAILOVER")
        replace_primary("SHUTDOWN NOSAVE NOW")
        self.group.upgrade({})

    def change_the_secrets(self) -> None:
        def discovery_fails(password: str | None) -> list[bool]:
            nodes = [self.group.node(pod, port=SENTINEL_PORT, password=password) for pod in self.group.pods().values()]
            return [fails(node.sentinel_masters, redis.RedisError) for node in nodes]

        old = self.group.secret()
        run("kubectl", "patch", "secret", "group-state", '--patch={"data": {"group-secret": null}}')
        wait_until("the nodes have a new secret", lambda: old not in self.group.settings("group-secret"))
        assert self.group.settings("group-secret") == {self.group.secret()}
        put_secret("logins", {"password": self.group.password, "sentinel-password": "a b"})
        wait_until("discovery needs the password", lambda: all(discovery_fails(None)))
        assert not any(discovery_fails("a b"))
        put_secret("logins", {"password": self.group.password})
        wait_until("discovery is open", lambda: not any(discovery_fails(None)))

    def lose_the_volume_of_the_witness(self) -> None:
        run("kubectl", "delete", "pvc", "data-group-witness-0", "--wait=false")
        run("kubectl", "delete", "pod", "group-witness-0")

    def change_to_three_copies_and_back(self) -> None:
        self.group.upgrade({"replicas": "2"})
        self.await_whole()
        self.evict_every_pod()
        self.await_whole()
        # The pod that leaves is the primary.
        if self.group.pod_with_role("primary") != "group-2":
            self.group.node(self.group.pods()["group-2"]).execute_command("CLUSTER", "FAILOVER")
        wait_until("group-2 is the primary", lambda: "coreslot/primary-of" in get("pod", "group-2")["metadata"]["labels"])
        self.group.upgrade({"replicas": "1"})

    def back_up_and_restore(self) -> None:
        started = time.monotonic()
        self.group.fill(FILLERS)
        self.group.back_up("group-backup")
        copy = self.another("restored")
        copy.upgrade({"restore.folder": "/backup/group", "replicas": "2", "tls.secret": ""})
        assert copy.filled() == FILLERS and not any(writer.lost(copy, started) for writer in self.writers)
        copy.uninstall()


SCENARIOS: list[Callable[[GroupScenarios], None]] = [
    GroupScenarios.reject_bad_values,
    GroupScenarios.fail_over_without_the_keeper,
    GroupScenarios.change_the_secrets,
    GroupScenarios.upgrade_image,
    GroupScenarios.keep_a_majority,
    GroupScenarios.evict_every_pod,
    GroupScenarios.lose_a_volume,
    GroupScenarios.lose_the_volume_of_the_witness,
    GroupScenarios.delete_all_pods,
    GroupScenarios.change_to_three_copies_and_back,
    GroupScenarios.back_up_and_restore,
]

if __name__ == "__main__":
    main(GroupScenarios, SCENARIOS)
