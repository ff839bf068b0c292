"""Charts as SVG. They have a background of their own, so they are readable on light and dark pages."""

import dataclasses
import html
import math
from collections.abc import Mapping, Sequence

from .figures import Figure, Unit, seconds

WIDTH, MARGIN, ROW, BAR = 840, 20, 28, 18
BARS_TOP = 76
# Estimates, since the viewer chooses the font.
CHARACTER_WIDTH, VALUE_WIDTH = 7, 64
OURS, OTHERS, INK, FAINT = "#3b8bea", "#b4bcc6", "#1f2328", "#59636e"
LINES_TOP, LINES_BOTTOM, AXIS_WIDTH, OTHER_LINE = 92, 292, 52, "#bc4c00"
# The ends of the scale of latencies, and its grid.
SCALE_S, LEVELS_S = (0.0003, 30), (0.001, 0.01, 0.1, 1, 10)

# For each server, ours first: times and latencies, in seconds.
Lines = Mapping[str, Sequence[Sequence[float]]]


@dataclasses.dataclass(frozen=True)
class Panel:
    """A bar for each server, on a linear scale from zero."""

    title: str
    unit: Unit
    bars: Mapping[str, Figure]
    # The end of a scale that panels share. By default each has its own.
    scale_end: float = 0


def bar_chart(title: str, panels: Sequence[Panel], note: str = "") -> str:
    """Panels side by side, which all have the same servers. A bar is the median, and its line spans the rounds."""
    servers = list(panels[0].bars)
    left = MARGIN + CHARACTER_WIDTH * max(map(len, servers))
    panel_width = (WIDTH - left) / len(panels)
    bars_width = panel_width - VALUE_WIDTH - MARGIN
    shapes = [text(MARGIN, middle(row), server) for row, server in enumerate(servers)]
    for index, panel in enumerate(panels):
        shapes += panel_shapes(panel, servers, left + index * panel_width + VALUE_WIDTH, bars_width)
    return framed(title, note, BARS_TOP + ROW * len(servers) + 16, shapes)


def latency_chart(title: str, panels: Mapping[str, Lines], note: str, fault: str) -> str:
    """Latencies over time, in panels side by side. They share a logarithmic scale, and the fault is at 0."""
    left = MARGIN + AXIS_WIDTH
    width = (WIDTH - left) / len(panels)
    shapes = [text(left - 8, level(latency_s), seconds(latency_s), f'text-anchor="end" fill="{FAINT}"') for latency_s in LEVELS_S]
    for index, (heading, lines) in enumerate(panels.items()):
        shapes.append(text(left + index * width, BARS_TOP - 4, heading, 'font-weight="bold"'))
        shapes += line_shapes(lines, fault, left + index * width, width - MARGIN)
    return framed(title, note, LINES_BOTTOM + 34, shapes)


def framed(title: str, note: str, height: int, shapes: Sequence[str]) -> str:
    frame = [
        f'<rect x=".5" y=".5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="#fff" stroke="#d1d9e0"/>',
        text(MARGIN, 26, title, 'font-size="15" font-weight="bold"'),
        *([text(MARGIN, 44, note, f'fill="{FAINT}"')] if note else []),
    ]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        f' role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{INK}">\n'
        f"<title>{html.escape(title)}</title>\n" + "\n".join([*frame, *shapes]) + "\n</svg>\n"
    )


def line_shapes(lines: Lines, fault: str, left: float, width: float) -> list[str]:
    times_s = [at_s for points in lines.values() for at_s, _ in points]
    first_s, last_s = min(times_s), max(times_s)

    def x(at_s: float) -> float:
        return left + width * (at_s - first_s) / (last_s - first_s)

    shapes = [f'<path d="M{left:.1f} {level(latency_s):.1f}h{width:.1f}" stroke="#e6eaef"/>' for latency_s in LEVELS_S]
    shapes.append(f'<path d="M{x(0):.1f} {LINES_TOP}V{LINES_BOTTOM}" stroke="{FAINT}" stroke-dasharray="3"/>')
    for at_s in range(0, math.floor(last_s) + 1, 5):
        shapes.append(text(x(at_s), LINES_BOTTOM + 14, f"{at_s} s" if at_s else fault, f'text-anchor="middle" fill="{FAINT}"'))
    # Ours is drawn last, so that it is on top.
    for row, (server, points) in reversed(list(enumerate(lines.items()))):
        colour, path = OTHER_LINE if row else OURS, " ".join(f"{x(at_s):.1f},{level(latency_s):.1f}" for at_s, latency_s in points)
        shapes.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="1.5" stroke-linejoin="round"/>')
        shapes.append(text(left + width, LINES_TOP - 4 + 16 * row, server, f'text-anchor="end" font-weight="bold" fill="{colour}"'))
    return shapes


def level(latency_s: float) -> float:
    """The y of a latency. One that is off the scale is at its edge."""
    share = math.log(max(latency_s / SCALE_S[0], 1), SCALE_S[1] / SCALE_S[0])
    return LINES_BOTTOM - (LINES_BOTTOM - LINES_TOP) * min(share, 1)


def panel_shapes(panel: Panel, servers: Sequence[str], left: float, width: float) -> list[str]:
    scale = width / (panel.scale_end or max(max(figure.rounds) for figure in panel.bars.values()) or 1)
    shapes = [text(left, BARS_TOP - 14, panel.title, f'fill="{FAINT}"')]
    for row, server in enumerate(servers):
        figure, y = panel.bars[server], middle(row)
        low, high = left + scale * min(figure.rounds), left + scale * max(figure.rounds)
        is_ours = server.startswith("Queen") or panel.title == "Queen"
        look = f'height="{BAR}" fill="{OURS if is_ours else OTHERS}"'
        shapes += [
            f'<rect x="{left:.1f}" y="{y - BAR // 2}" width="{scale * figure.median:.1f}" {look}/>',
            f'<path d="M{low:.1f} {y - 3}v6m0 -3H{high:.1f}m0 -3v6" fill="none" stroke="{INK}"/>',
            text(left - 6, y, panel.unit(figure.median), 'text-anchor="end" font-weight="bold"'),
        ]
    return [*shapes, f'<path d="M{left:.1f} {BARS_TOP}v{ROW * len(servers)}" stroke="{FAINT}"/>']


def middle(row: int) -> int:
    return BARS_TOP + ROW * row + ROW // 2


def text(x: float, middle_y: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{middle_y + 4.5:.1f}" {attributes}>{html.escape(words)}</text>'
