"""The outages of calls, with callers and workers at all three servers. perf/lib/clients/steady_calls.py makes the calls."""

# mypy: allow-untyped-calls

import dataclasses
import json
import math
from collections.abc import Callable, Sequence

from ..calls import python_program
from ..harness.children import Child
from .probes import FRESH_S, Outage, Probe
from .row import Bench

CALLS, FROM_THIRD, TO_THIRD = "calls", "calls of a client at that broker", "calls for a worker at that broker"
# That of steady_calls.py. A failed call counts as taking this long.
DEADLINE_S = 1


def outage_of(calls: Sequence[tuple[float, float | None]]) -> Outage:
    """From the first failed call until the first reply after the last, or the longest wait for a reply if that is longer.

    Each call has the times at which it was due and answered.
    """
    failed = [due_s for due_s, replied_s in calls if not replied_s]
    wait_s = max((replied_s - due_s for due_s, replied_s in calls if replied_s), default=0)
    if not failed:
        return Outage(wait_s, True, {}, {})
    is_over = failed[-1] < calls[-1][0] - FRESH_S
    end_s = min(replied_s or math.inf for due_s, replied_s in calls if due_s > failed[-1]) if is_over else calls[-1][0]
    return Outage(max(wait_s, end_s - failed[0]), is_over, {"failed": len(failed)}, {})


@dataclasses.dataclass(frozen=True)
class CallProbe:
    load: Child
    # By the caller's server, and by whether the only worker is at the third.
    counts: Callable[[int, bool], bool]

    def begin(self) -> None:
        self.load.wait_for_output("ready")

    def is_waiting(self) -> bool:
        return False

    def stop(self) -> None:
        self.load.process.terminate()

    def outage(self) -> Outage:
        self.load.wait_for_output("]]\n")
        printed = json.loads(self.load.output_text().splitlines()[-1])
        calls = [(due_s, replied_s) for at, is_lone, due_s, replied_s in printed if self.counts(at, is_lone)]
        latencies_s = [(due_s, replied_s - due_s if replied_s else DEADLINE_S) for due_s, replied_s in calls]
        return dataclasses.replace(outage_of(calls), latencies_s=latencies_s)


def call_probes(bench: Bench, urls: Sequence[str], login: Sequence[object] = ()) -> dict[str, Probe]:
    load = Child("the calls", [*python_program("steady_calls.py"), *urls, *login])
    bench.running.callback(load.kill)
    return {
        CALLS: CallProbe(load, lambda at, is_lone: at < 2 and not is_lone),
        FROM_THIRD: CallProbe(load, lambda at, is_lone: at == 2 and not is_lone),
        TO_THIRD: CallProbe(load, lambda at, is_lone: at < 2 and is_lone),
    }
