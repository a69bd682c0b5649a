"""Draws latency by percentile as SVG, with logarithmic axes."""

import math
from html import escape

from results import PERCENTILES, Results

PANELS = {"publish": "Publish latency, ms", "end_to_end": "End-to-end latency, ms"}
# Each build has a color, and a dashed line means that records are acknowledged from the page cache.
STYLES = {
    "thalweg": ("#2563eb", "none"),
    "kafka-fsync": ("#d97706", "none"),
    "thalweg-pagecache": ("#2563eb", "6 4"),
    "kafka": ("#d97706", "6 4"),
    "other": ("#64748b", "none"),
    "external": ("#059669", "none"),
}
PANEL_WIDTH, PANEL_HEIGHT, LEFT, TOP = 310, 220, 60, 40
# A percentile is drawn only if every round has at least this many slower records.
MIN_TAIL_RECORDS = 10


def nines(rank: float) -> float:
    return -math.log10(1 - rank / 100)


def stroke(system: str) -> str:
    return 'fill="none" stroke="{}" stroke-dasharray="{}" stroke-width="2"'.format(*STYLES[system])


def panel(title: str, left: int, ranks: list[float], curves: dict[str, list[float]], decades: range) -> list[str]:
    def x(rank: float) -> float:
        return round(left + PANEL_WIDTH * (nines(rank) - nines(50)) / (nines(ranks[-1]) - nines(50)), 1)

    def y(value: float) -> float:
        return round(TOP + PANEL_HEIGHT * (decades[-1] - math.log10(value)) / (len(decades) - 1), 1)

    shapes = [f'<text x="{left + PANEL_WIDTH // 2}" y="{TOP - 16}" font-weight="bold">{title}</text>']
    for value in [step * 10.0**decade for decade in decades for step in (1, 2, 5)][:-2]:
        shapes.append(f'<path d="M{left} {y(value)}h{PANEL_WIDTH}" stroke="#e2e8f0"/>')
        shapes.append(f'<text x="{left - 6}" y="{y(value) + 4:.1f}" text-anchor="end">{value:g}</text>')
    for rank in (rank for rank in ranks if rank in (50, 90, 99, 99.9, 99.99)):
        shapes.append(f'<path d="M{x(rank)} {TOP}v{PANEL_HEIGHT}" stroke="#e2e8f0"/>')
        shapes.append(f'<text x="{x(rank)}" y="{TOP + PANEL_HEIGHT + 18}">p{rank:g}</text>')
    for system, values in curves.items():
        points = " ".join(f"{x(rank)},{y(value)}" for rank, value in zip(ranks, values))
        shapes.append(f'<polyline points="{points}" {stroke(system)}/>')
    return shapes


def latency_plot(results: Results, case: str, labels: dict[str, str]) -> str:
    """Draws the median over the rounds of each percentile, for the systems in `labels`."""
    records = min(min(results.values(case, system, "records")) for system in labels)
    ranks = [rank for rank in PERCENTILES if rank <= 90 or records * (100 - rank) / 100 >= MIN_TAIL_RECORDS]
    curves = {
        name: {system: [results.median(case, system, f"{name}_p{rank:g}") for rank in ranks] for system in labels}
        for name in PANELS
    }
    values = [value for by_system in curves.values() for curve in by_system.values() for value in curve]
    decades = range(math.floor(math.log10(min(values))), math.floor(math.log10(max(values))) + 2)
    width, legend_top = 2 * (LEFT + PANEL_WIDTH) + 30, TOP + PANEL_HEIGHT + 46
    height = legend_top + 20 * ((len(labels) + 1) // 2)
    # An opaque background keeps the plot legible in dark themes.
    shapes = [
        "<title>Latency by percentile</title>",
        f'<rect width="{width}" height="{height}" rx="8" fill="#f8fafc"/>',
    ]
    for index, (name, title) in enumerate(PANELS.items()):
        shapes += panel(title, LEFT + index * (LEFT + PANEL_WIDTH), ranks, curves[name], decades)
    for index, (system, label) in enumerate(labels.items()):
        left, top = LEFT + index % 2 * (LEFT + PANEL_WIDTH), legend_top + index // 2 * 20
        shapes.append(f'<path d="M{left} {top - 4}h30" {stroke(system)}/>')
        shapes.append(f'<text x="{left + 38}" y="{top}" text-anchor="start">{escape(label)}</text>')
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    style = 'font-family="sans-serif" font-size="12" text-anchor="middle" fill="#0f172a"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size} {style}>', *shapes, "</svg>\n"])
