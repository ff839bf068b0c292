"""The rounds of a run with their verdicts, as lines of Markdown tables and as JSON."""

import collections
import dataclasses
from typing import Any

from .figures import STOLEN_SHARE_MAX, TURN_MAX_MS, Round, limit_ms, median_round, misses
from .row import Row

STORES = ("sqlite", "postgres")
QUIET_REPLY_MS = 1.5


@dataclasses.dataclass(frozen=True)
class Side:
    """A server with its probes. `server` is one of `STORES` for the broker, or else a peer."""

    server: str
    probes: tuple[str, ...]
    is_baseline: bool = False

    @property
    def name(self) -> str:
        has_producer = self.server in STORES and "produce" in self.probes
        return self.server + "-producer" * has_producer + "-baseline" * self.is_baseline

    @property
    def is_judged(self) -> bool:
        return self.server in STORES and not self.is_baseline

    def has(self, row: Row) -> bool:
        if (self.is_baseline and row.per_s) or (row.is_sqlite_only and self.server != "sqlite"):
            return False
        return row.is_kafka if "produce" in self.probes else self.server != "nats" or row.nats is not None


NATS = Side("nats", ("reply",))


class Results:
    def __init__(self, sides: list[Side], rows: list[Row]) -> None:
        self.sides, self.rows = sides, rows
        self.rounds: dict[tuple[Side, str], list[Round]] = collections.defaultdict(list)
        self.errors: dict[tuple[Side, str], str] = {}

    def median(self, side: Side, row: Row) -> Round | None:
        rounds = self.rounds[side, row.name]
        return median_round(rounds) if rounds and (side, row.name) not in self.errors else None

    def limits_ms(self, side: Side, row: Row) -> dict[str, float]:
        figures = self.median(side, row)
        probes = [probe for probe in side.probes if probe == "reply" or side.server == "sqlite" or row.is_cleanup]
        return {probe: limit_ms(figures, probe, row.is_atomic) for probe in probes if figures and side.is_judged}

    def misses(self, side: Side, row: Row) -> list[str]:
        figures = self.median(side, row)
        if not figures:
            return ["error"]
        if not side.is_judged:
            return []
        return misses(figures, self.limits_ms(side, row), self._baseline(side, row), self.median(NATS, row))

    def all_hold(self) -> bool:
        return not any(self.misses(side, row) for side in self.sides for row in filter(side.has, self.rows))

    def _baseline(self, side: Side, row: Row) -> Round | None:
        return self.median(dataclasses.replace(side, is_baseline=True), row)

    def head(self, side: Side) -> str:
        columns = ["row", *(f"{probe} p99 in ms" for probe in side.probes), "neighbour", "core busy"]
        columns += ["longest turn", "verdict"] * side.is_judged
        return f"\n## {side.name}\n\n| {' | '.join(columns)} |\n{'|---' * len(columns)}|"

    def line(self, side: Side, row: Row) -> str:
        figures, limits_ms = self.median(side, row), self.limits_ms(side, row)
        if not figures:
            return f"| {row.name} | **error:** {' '.join(self.errors[side, row.name].split())} |"
        cells = [row.name]
        for probe in side.probes:
            quiet = {name: of[probe] for name, of in (("alone", figures.alone), ("control", figures.control)) if of}
            notes = [f"{name} {one.p99_ms:.2f}{' stalled' * one.has_stalled}" for name, one in quiet.items()]
            notes += [f"limit {limits_ms[probe]:.2f}"] if probe in limits_ms else []
            notes += [f"p99.9 {figures.beside[probe].p999_ms:.1f}"] if probe == "reply" and not row.per_s else []
            cells.append(f"**{figures.beside[probe].p99_ms:.2f}** ({', '.join(notes)})")
        if row.per_s:
            cells.append(f"{figures.rate_share:.0%} of {row.per_s:.3g}/s, all ok, {figures.step_ms:.0f} ms each")
        else:
            baseline = self._baseline(side, row) if side.is_judged else None
            cells.append(f"done in {figures.job_s:.3f} s" + (f" (baseline {baseline.job_s:.3f})" if baseline else ""))
        stolen = f", {figures.stolen_share:.1%} stolen" if figures.stolen_share > STOLEN_SHARE_MAX else ""
        cells.append(f"{figures.busy_share:.0%}{stolen}")
        if side.is_judged:
            missed = self.misses(side, row)
            cells += [_turns_text(figures), f"misses {', '.join(missed)}" if missed else "holds"]
        return f"| {' | '.join(cells)} |"

    def summary(self, side: Side) -> str:
        rows = list(filter(side.has, self.rows))
        text = f"\n{sum(not self.misses(side, row) for row in rows)} of {len(rows)} rows hold."
        replies = (figures.alone.get("reply") for row in rows if (figures := self.median(side, row)))
        if any(reply and reply.p99_ms > QUIET_REPLY_MS for reply in replies):
            text += " Replies were slow even alone, so the limits are unreliable: is the machine busy?"
        return text if side.is_judged else ""

    def markdown(self) -> str:
        lines = []
        for side in self.sides:
            lines += [self.head(side), *(self.line(side, row) for row in filter(side.has, self.rows)), self.summary(side)]
        lines.append("\n## Neighbours\n\n| row | neighbour |\n|---|---|")
        return "\n".join([*lines, *(f"| {row.name} | {row.text} |" for row in self.rows), ""])

    def json(self) -> list[dict[str, Any]]:
        def entry(side: Side, row: Row) -> dict[str, Any]:
            figures = self.median(side, row)
            return {
                "median": figures and dataclasses.asdict(figures),
                "limits_ms": self.limits_ms(side, row),
                "misses": self.misses(side, row),
                "error": self.errors.get((side, row.name)),
                "rounds": [dataclasses.asdict(one) for one in self.rounds[side, row.name]],
            }

        return [
            {"name": row.name, "title": row.text, "sides": {on.name: entry(on, row) for on in self.sides if on.has(row)}}
            for row in self.rows
        ]


def _turns_text(figures: Round) -> str:
    if figures.turns is None:
        return "not counted"
    texts = [
        f"{'≤ ' * turn.is_bound}{turn.longest_ms:.1f} ms `{turn.task}`"
        + (f" ({turn.long_polls} long, {turn.stalls} stalls)" if turn.long_polls else "")
        for turn in [turn for turn in figures.turns if turn.long_polls] or figures.turns[:1]
    ]
    return "; ".join(texts) or f"≤ {TURN_MAX_MS} ms"
