"""The stored results of one subject, with the build and the host that produced them."""

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).resolve().parent / "results"

# The figures of one case in one round.
type Sample = dict[str, Any]


@dataclass(frozen=True)
class Origin:
    build: str
    hardware: str
    date: str


@dataclass
class Results:
    origin: Origin
    rounds: int
    # The share of the CPU time that the hypervisor gave to other guests.
    steal: float = 0.0
    # Keyed by case, and then by the number of the round.
    samples: dict[str, dict[str, Sample]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    # Earlier results were published with the median of each round's ratio, and lack some of the divided figures.
    divides_medians: bool = False
    elapsed_s: int = 0

    def values(self, case: str, figure: str) -> dict[str, float]:
        """Returns a figure by round. Failed rounds are missing."""
        samples = self.samples.get(case, {})
        return {number: sample[figure] for number, sample in samples.items() if sample.get(figure) is not None}

    def median(self, case: str, figure: str) -> float | None:
        values = self.values(case, figure)
        return statistics.median(values.values()) if values else None

    def ratio_within_rounds(self, case: str, other: str, figure: str) -> float | None:
        """Returns the median of the ratios within a round."""
        above, below = self.values(case, figure), self.values(other, figure)
        ratios = [value / below[number] for number, value in above.items() if below.get(number)]
        return statistics.median(ratios) if ratios else None

    def store(self, subject: str) -> None:
        DIRECTORY.mkdir(exist_ok=True)
        (DIRECTORY / f"{subject}.json").write_text(json.dumps(asdict(self), indent=1) + "\n")

    @staticmethod
    def load(subject: str) -> Results | None:
        path = DIRECTORY / f"{subject}.json"
        if not path.exists():
            return None
        stored = json.loads(path.read_text())
        return Results(**{**stored, "origin": Origin(**stored["origin"])})
