"""Draw the throughput ratios of a ``--json`` report: ``python -m benchmarks.chart REPORT > chart.svg``."""

import argparse
from collections.abc import Mapping
from html import escape
from itertools import cycle
from math import ceil, floor, log2

from benchmarks.results import GO_CLIENT, from_command_line

WIDTH, LEFT, RIGHT, TOP, BAR, GAP = 760, 230, 50, 60, 11, 8  # pixels
COLORS = ("#0072b2", "#e69f00", "#009e73", "#cc79a7")  # distinguishable with color blindness
TITLE = "Throughput of twistedetcd relative to etcd (logarithmic; above 1, twistedetcd is faster)"


def chart(ratios: Mapping[str, Mapping[str, float]]) -> str:
    """Return an SVG bar chart of ratios by workload and baseline. Bars start at 1, so losses point left."""
    baselines = dict(zip(next(iter(ratios.values())), cycle(COLORS)))
    powers = [log2(ratio) for row in ratios.values() for ratio in row.values()]
    low, high = min(-1, floor(min(powers))), max(1, ceil(max(powers)))
    step = BAR * len(baselines) + GAP
    bottom = TOP + step * len(ratios)

    def x(ratio: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * (log2(ratio) - low) / (high - low)

    parts = [_box(0, 0, WIDTH, bottom + 25, "white"), _text(WIDTH / 2, 20, TITLE, "middle", 14)]
    for number, (name, color) in enumerate(baselines.items()):
        left = LEFT + 130 * number
        parts += [_box(left, 34, BAR, BAR, color), _text(left + 16, 44, f"vs. {name}")]
    for power in range(low, high + 1):
        tick = 2.0**power
        parts.append(_box(x(tick) - 0.5, TOP - GAP, 1, bottom - TOP + GAP, "#ddd" if power else "black"))
        parts.append(_text(x(tick), bottom + 15, f"{tick:g}", "middle"))
    for position, (work, row) in enumerate(ratios.items()):
        top = TOP + step * position
        parts.append(_text(LEFT - GAP, top + step / 2, work, "end"))
        for name, color in baselines.items():
            start, end = sorted((x(1), x(row[name])))
            parts.append(_box(start, top, end - start, BAR - 1, color))
            parts.append(_text(end + 4, top + BAR - 2, f"{row[name]:.2f}", size=10))
            top += BAR
    size = f'width="{WIDTH}" height="{bottom + 25}" viewBox="0 0 {WIDTH} {bottom + 25}"'
    return "\n".join(
        [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif">', *parts, "</svg>"]
    )


def _box(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:g}" width="{width:.1f}" height="{height:g}" fill="{color}"/>'


def _text(x: float, y: float, text: str, anchor: str = "start", size: int = 12) -> str:
    return f'<text x="{x:.1f}" y="{y:g}" text-anchor="{anchor}" font-size="{size}">{escape(text)}</text>'


def main() -> None:
    """Print the chart of the report named on the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.chart", description=TITLE)
    results = from_command_line(parser)
    ratios = {
        row.title: {name: row.ratio(name) or 0.0 for name in results.baselines}
        for row in results.rows
        if row.group == GO_CLIENT
    }
    if not ratios or not all(all(row.values()) for row in ratios.values()):
        parser.error("the report has no workloads of etcd's benchmark program, or an invalid one")
    print(chart(ratios))


if __name__ == "__main__":
    main()
