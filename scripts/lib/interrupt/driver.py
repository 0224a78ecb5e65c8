"""Drives the runs of a job: checks the nodes at each step, and interrupts at one of them."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lib.interrupt.gate import Run, Step
from lib.interrupt.scenarios import Job
from lib.interrupt.testbed import Host, Testbed, Violation, expect

RUN_SECONDS = 240
CHECK_SECONDS = 0.5
# A stalled sync continues once the tool has changed nothing for this long, and so is waiting for it.
PATIENCE_SECONDS = 3
STALLED_SECONDS_PER_KEY = 10


class Driver:
    def __init__(self, bed: Testbed, job: Job) -> None:
        self._bed, self._job = bed, job
        self._is_stalled = False
        # Whether a sync or slot migration was running during the second run.
        self.has_met_sync = False
        # The steps of the latest run, such as CLUSTER-FORGET:2 for its second FORGET.
        self.steps: list[str] = []

    def finish(self) -> None:
        """Runs the job to its end."""
        status = int(self._job.is_refused())
        with self._start() as run:
            for step in self._steps(run, status):
                self._perform(step)
        self._check()

    def interrupt(self, label: str, is_after: bool) -> bool:
        """Kills the tool before a step, or just after it with all syncs stalled. Returns whether the run had that step."""
        with self._start() as run:
            for step in self._steps(run):
                if self.steps[-1] != label:
                    self._perform(step)
                    continue
                if is_after:
                    self._bed.delay_syncs(STALLED_SECONDS_PER_KEY)
                    if step.name == "CLUSTER-MIGRATESLOTS":
                        # A migration ignores that delay, but waits for a save that is running.
                        self._host_of(step).call("BGSAVE", "SCHEDULE")
                    self._is_stalled = True
                    self._perform(step)
                    # The step leaves meanwhile, and the tool's next command waits at the gate.
                    time.sleep(0.2)
                self._log(f"killed {'after' if is_after else 'before'} {label}")
                break
            else:
                return False
        step.connection.close()
        self._check()
        self._note_syncs()
        return True

    @contextmanager
    def _start(self) -> Iterator[Run]:
        bed, job = self._bed, self._job
        if job.ready_file:
            job.ready_file.unlink(missing_ok=True)
        self._log(f"coreslot cluster {' '.join(job.arguments)}")
        with Run(job.arguments, bed.environment, bed.library, bed.gate, bed.backups, bed.log) as run:
            yield run

    def _steps(self, run: Run, status: int = 0) -> Iterator[Step]:
        """Yields the steps until the run exits with `status`, and checks the nodes before each and in between."""
        self.steps = []
        counts: Counter[str] = Counter()
        began = checked = changed = time.monotonic()
        while run.process.poll() is None:
            if self._job.ready_file and self._job.ready_file.exists():
                return
            step = run.poll()
            now = time.monotonic()
            if step or now > checked + CHECK_SECONDS:
                self._check()
                checked = time.monotonic()
            if step:
                counts[step.name] += 1
                self.steps.append(f"{step.name}:{counts[step.name]}")
                yield step
                changed = time.monotonic()
            elif self._is_stalled and now > changed + PATIENCE_SECONDS:
                self._check()
                # A sync that has only just begun, such as that of an evicted pod, stalls for another period.
                was_met = self.has_met_sync
                self._note_syncs()
                if was_met == self.has_met_sync:
                    self.resume_syncs()
                changed = now
            expect(now < began + RUN_SECONDS, f"the tool has not finished after {RUN_SECONDS} s")
        if run.process.returncode != status:
            self._check()
            errors = [line for line in self._bed.log.read_text().splitlines() if not line.startswith("[")]
            raise Violation(f"the tool exited with {run.process.returncode}: {' '.join(errors[-2:])}")

    def resume_syncs(self) -> None:
        if self._is_stalled:
            self._log("syncs continue")
            self._bed.delay_syncs(0)
            self._is_stalled = False

    def _perform(self, step: Step) -> None:
        self._log(f"{self.steps[-1]} on {step.subject}: {step.arguments}")
        if step.name == "restart":
            host = self._host_of(step)
            self._bed.excuse(host)
            host.shut_down()
            self._check()
            host.start()
        step.allow()

    def _host_of(self, step: Step) -> Host:
        (host,) = (host for host in self._bed.hosts if host.ip == step.subject)
        return host

    def _note_syncs(self) -> None:
        self.has_met_sync = self.has_met_sync or any(host.is_syncing() for host in self._bed.hosts)

    def _check(self) -> None:
        self._bed.check_copies()
        self._job.check_always()

    def _log(self, line: str) -> None:
        with self._bed.log.open("a") as log:
            print(f"[{time.strftime('%T')}] {line}", file=log)
