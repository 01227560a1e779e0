"""Turns the figures of all rounds into Markdown tables and a chart."""

from statistics import median

from .loads import CASES

MEMORY = "memory after the GET run, MiB"
ROWS = [*(case.title for case in CASES.values()), MEMORY]

# For each row and proxy, one figure per round.
Figures = dict[str, dict[str, list[float]]]


def spread(values: list[float], digits: int) -> str:
    return f"{median(values):,.{digits}f} ({min(values):,.{digits}f}-{max(values):,.{digits}f})"


def table(heading: str, columns: list[str], rows: dict[str, list[str]]) -> str:
    lines = [[heading, *columns], ["---"] * (1 + len(columns)), *([title, *cells] for title, cells in rows.items())]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def absolute(figures: Figures, names: list[str]) -> str:
    def cell(values: list[float] | None) -> str:
        return spread(values, int(median(values) < 100)) if values else ""

    return table("µs", names, {row: [cell(figures[row].get(name)) for name in names] for row in ROWS if row in figures})


def relative(figures: Figures, names: list[str]) -> str:
    """Divides each round's figure by HAProxy's."""
    rows = {}
    for case in CASES.values():
        row = figures.get(case.title, {})
        if "HAProxy" in row:
            rows[case.title] = [spread([own / peer for own, peer in zip(row[name], row["HAProxy"], strict=True)], 2) for name in names]
    return table("relative to HAProxy", names, rows)


def chart(figures: Figures, names: list[str], own: list[str]) -> str:
    titles = [CASES[key].title for key in ("browser", "grpc", "get", "routes") if CASES[key].title in figures]
    medians = {title: {name: median(figures[title][name]) for name in names if name in figures[title]} for title in titles}
    return bars("CPU time per request in µs; shorter is better", medians, own)


def bars(heading: str, panels: dict[str, dict[str, float]], own: list[str], scale: float | None = None) -> str:
    """Draws one panel of bars per case. Without a `scale`, each panel's longest bar has the full width."""
    panel_height = 44 + 22 * max(map(len, panels.values()))
    indent = max(70, *(7 * len(name) for values in panels.values() for name in values))
    parts = [f'<text x="16" y="26" font-size="15" font-weight="600">{heading}</text>']
    for index, (title, values) in enumerate(panels.items()):
        left, top = 16 + 400 * (index % 2), 60 + panel_height * (index // 2)
        parts.append(f'<text x="{left}" y="{top}" font-weight="600">{title}</text>')
        for line, name in enumerate(sorted(values, key=values.__getitem__), 1):
            y, width = top + 22 * line, round((330 - indent) * values[name] / (scale or max(values.values())))
            parts.append(f'<text x="{left}" y="{y}">{name}</text>')
            parts.append(f'<rect x="{left + indent}" y="{y - 12}" width="{width}" height="15" rx="2" fill="{"#2457c5" if name in own else "#a9b1bd"}"/>')
            parts.append(f'<text x="{left + indent + 6 + width}" y="{y}">{values[name]:.0f}</text>')
    height = 36 + panel_height * ((len(panels) + 1) // 2)
    start = f'<svg xmlns="http://www.w3.org/2000/svg" width="816" height="{height}" font-family="sans-serif" font-size="13" fill="#1b2029">'
    return "\n".join([start, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>\n"])
