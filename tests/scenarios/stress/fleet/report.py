"""Prints figures next to their goals."""

import math


class Report:
    """The output of the scenarios that run on one cluster."""

    def __init__(self) -> None:
        self.has_missed = False

    def figure(self, name: str, value: object) -> None:
        """Prints a figure that has no goal."""
        print(f"  {name:<50} {value}", flush=True)

    def at_most(self, name: str, value: float, goal: float, unit: str = "") -> None:
        """Prints a figure and its upper limit."""
        self.has_missed |= value > goal
        verdict = "MISSED" if value > goal else "ok"
        measured = f"{round(value, 2):g} {unit}"
        self.figure(name, f"{measured:<12} {verdict}, goal: at most {goal:g} {unit}".rstrip())

    def failure(self, message: str) -> None:
        """Prints the reason why a scenario did not finish."""
        self.has_missed = True
        print(f"  FAILED: {message}", flush=True)


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[math.ceil(share * len(values)) - 1]


def spread(seconds: list[float]) -> str:
    """Formats the median, the 99th percentile and the maximum of these durations."""
    if not seconds:
        return "no samples"
    p50, p99, longest = (percentile(seconds, share) * 1000 for share in (0.5, 0.99, 1))
    return f"p50 {p50:.1f} ms, p99 {p99:.1f} ms, max {longest:.1f} ms ({len(seconds)} samples)"
