"""Measures one server beside one neighbour."""

import contextlib
import dataclasses
import math
import os
import pathlib
import statistics
import time
from collections.abc import Callable, Iterator

from .figures import Latency, Round, turns, undisturbed, unstalled
from .link import sink_for
from .probes import Probe
from .row import Row, Step
from .servers import Nats, Needs, Server

Start = Callable[[contextlib.ExitStack, Needs], Server]


def sleep_until(due_s: float) -> None:
    time.sleep(max(0, due_s - time.monotonic()))


def stolen_s(cpus: tuple[int, ...]) -> float:
    lines = map(str.split, pathlib.Path("/proc/stat").read_text().splitlines())
    return sum(int(words[8]) for words in lines if words[0] in [f"cpu{cpu}" for cpu in cpus]) / os.sysconf("SC_CLK_TCK")


@dataclasses.dataclass(frozen=True)
class Bench:
    start: Start
    probes: tuple[str, ...]
    loadgen: pathlib.Path
    seconds: float
    has_control: bool
    cpus: tuple[int, ...]

    def alone(self, has_tls: bool, has_peer: bool) -> dict[str, Latency]:
        return unstalled(lambda: undisturbed(lambda: self._alone(Needs(has_tls, has_peer)))).beside

    def beside(self, row: Row) -> Round:
        return undisturbed(lambda: self._beside(row))

    def _alone(self, needs: Needs) -> Round:
        with contextlib.ExitStack() as running, self._probing(self.start(running, needs)) as figures:
            pass
        return figures

    def _beside(self, row: Row) -> Round:
        with contextlib.ExitStack() as running:
            server = self.start(running, row.needs)
            step = row.nats(server, row.size) if row.nats and isinstance(server, Nats) else row.prepare(server, row.size)
            with self._probing(server, row.is_spooled) as figures:
                if row.per_s:
                    figures.rate_share, figures.step_ms = self._repeat(step, row.per_s)
                else:
                    began_s, own_s = time.monotonic(), step()
                    figures.job_s = own_s if isinstance(own_s, float) else time.monotonic() - began_s
            if not (row.per_s and self.has_control):
                return figures
            with sink_for(step) as replay:
                # On this server, the work that the neighbour has left behind would raise the limit.
                running.close()
                with self._probing(self.start(running, row.needs), row.is_spooled) as control:
                    self._repeat(replay, row.per_s)
            stolen_share = max(figures.stolen_share, control.stolen_share)
            return dataclasses.replace(figures, control=control.beside, stolen_share=stolen_share)

    def _repeat(self, step: Step, per_s: float) -> tuple[float, float]:
        """Returns the share of the rate that was reached, and the median step in ms. Late steps catch up."""
        began_s, steps_ms = time.monotonic(), list[float]()
        for number in range(math.ceil(self.seconds * per_s)):
            if time.monotonic() > began_s + self.seconds:
                break
            sleep_until(began_s + number / per_s)
            sent_s = time.monotonic()
            step()
            steps_ms.append((time.monotonic() - sent_s) * 1000)
        return min(1, len(steps_ms) / per_s / (time.monotonic() - began_s)), statistics.median(steps_ms)

    @contextlib.contextmanager
    def _probing(self, server: Server, is_spooled: bool = False) -> Iterator[Round]:
        """Probes during the context, and for `seconds` at least. The figures are complete when it has ended."""
        figures = Round()
        server.settle()
        # The turn of a scrape shows in the next one.
        server.metrics()
        with contextlib.ExitStack() as running:
            *others, last = probes = [Probe(name, self.loadgen, server, running, is_spooled and name == "push") for name in self.probes]
            time.sleep(0.05)
            before = server.metrics()
            sleep_until(max(probe.measures_from_s for probe in probes))
            began_s, cpu_s, lost_s = time.monotonic(), server.cpu_s(), stolen_s(self.cpus)
            yield figures
            sleep_until(began_s + self.seconds)
            figures.busy_share = (server.cpu_s() - cpu_s) / (time.monotonic() - began_s)
            figures.stolen_share = (stolen_s(self.cpus) - lost_s) / (time.monotonic() - began_s)
            # The durable probe ends last: it reads its messages back and deletes them, which must not be measured.
            figures.beside = {probe.name: probe.stop() for probe in others}
            after = server.metrics()
            figures.beside[last.name] = last.stop()
        if server.counts_turns():
            figures.turns = turns(before, after)
