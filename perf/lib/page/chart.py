"""Bar charts as SVG. They have a background of their own, so they are readable on light and dark pages."""

import dataclasses
import html
from collections.abc import Mapping, Sequence

from .figures import Figure, Unit

WIDTH, MARGIN, ROW, BAR = 840, 20, 28, 18
BARS_TOP = 76
# Estimates, since the viewer chooses the font.
CHARACTER_WIDTH, VALUE_WIDTH = 7, 64
OURS, OTHERS, INK, FAINT = "#3b8bea", "#b4bcc6", "#1f2328", "#59636e"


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
    height = BARS_TOP + ROW * len(servers) + 16
    shapes = [
        f'<rect x=".5" y=".5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="#fff" stroke="#d1d9e0"/>',
        text(MARGIN, 26, title, 'font-size="15" font-weight="bold"'),
        *([text(MARGIN, 44, note, f'fill="{FAINT}"')] if note else []),
        *(text(MARGIN, middle(row), server) for row, server in enumerate(servers)),
    ]
    for index, panel in enumerate(panels):
        shapes += panel_shapes(panel, servers, left + index * panel_width + VALUE_WIDTH, bars_width)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        f' role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{INK}">\n'
        f"<title>{html.escape(title)}</title>\n" + "\n".join(shapes) + "\n</svg>\n"
    )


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
    return f'<text x="{x:.1f}" y="{middle_y + 4.5}" {attributes}>{html.escape(words)}</text>'
