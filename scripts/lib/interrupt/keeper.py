"""The scenarios of `cluster keep`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from lib.interrupt.driver import Driver
from lib.interrupt.kubernetes import NAME, SECRET, Kubernetes
from lib.interrupt.scenarios import Job, back_up_keys, scenario
from lib.interrupt.testbed import KEYS, Testbed, check_even, check_shape, expect, load, settle


def keep(bed: Testbed, kubernetes: Kubernetes, shards: int, *options: str, keys: Sequence[str] = KEYS) -> Job:
    ready_file = bed.folder / "ready"

    def check_end() -> None:
        hosts = kubernetes.hosts()
        expect(len(hosts) == 2 * shards, f"{len(hosts)} pods have the current template")
        check_shape(hosts, [2] * shards, keys)
        check_even(hosts)

    arguments = ["keep", NAME, f"--shards={shards}", "--replicas=1", f"--secret={SECRET}", f"--ready-file={ready_file}"]
    return Job([*arguments, "--at-once=4096", *options], check_end, kubernetes.check_running, ready_file=ready_file)


def install(bed: Testbed, shards: int) -> Kubernetes:
    """Returns a release that a keeper has formed, and that has the keys. A pod that restarts needs a full sync."""
    kubernetes = Kubernetes(bed, "appendonly no")
    job = keep(bed, kubernetes, shards, keys=[])
    Driver(bed, job).finish()
    load(kubernetes.hosts(), KEYS)
    settle(keep(bed, kubernetes, shards).check_end)
    bed.guard(2)
    return kubernetes


@scenario("keep")
def keep_restore(bed: Testbed) -> Job:
    backup = back_up_keys(bed)
    return keep(bed, Kubernetes(bed), 2, f"--restore={backup}")


@scenario("keep")
def keep_reinstall(bed: Testbed) -> Job:
    """The release is uninstalled at the interruption, as by `helm install --rollback-on-failure`."""
    backup = back_up_keys(bed)
    kubernetes = Kubernetes(bed)
    return replace(keep(bed, kubernetes, 2, f"--restore={backup}"), between=kubernetes.reinstall)


@scenario("keep", syncs=True)
def keep_grow(bed: Testbed) -> Job:
    return keep(bed, install(bed, 2), 3)


@scenario("keep", syncs=True)
def keep_shrink(bed: Testbed) -> Job:
    return keep(bed, install(bed, 3), 2)


@scenario("keep", syncs=True)
def keep_rollout(bed: Testbed) -> Job:
    kubernetes = install(bed, 2)
    kubernetes.change_template()
    return keep(bed, kubernetes, 2)
