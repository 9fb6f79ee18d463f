"""Formats figures and tables, and replaces the generated regions of a page."""

import re
from collections.abc import Iterable, Mapping, Sequence

from .results import Results

MISSING = "-"


def number(value: float | None, scale: float = 1) -> str:
    """Rounds to three significant digits."""
    if value is None:
        return MISSING
    rounded = float(f"{value * scale:.3g}")
    return f"{rounded:,.{(rounded < 100) + (rounded < 10)}f}"


def quotient(above: float | None, below: float | None) -> float | None:
    """Divides two figures as `number` prints them, so that a reader gets the same result."""
    if above is None or below is None:
        return None
    dividend, divisor = (float(number(value).replace(",", "")) for value in (above, below))
    return dividend / divisor if divisor else None


def ratio(results: Results, case: str, other: str, figure: str) -> float | None:
    """Compares a figure of two cases. The table must show that figure for both."""
    if not results.divides_medians:
        return results.ratio_within_rounds(case, other, figure)
    return quotient(results.median(case, figure), results.median(other, figure))


def with_spread(results: Results, case: str, figure: str) -> str:
    """Formats a median, and half of the range of the rounds."""
    values, median = results.values(case, figure).values(), results.median(case, figure)
    if not median or len(values) < 2:
        return number(median)
    return f"{number(median)} ±{(max(values) - min(values)) / 2 / median:.0%}"


def table(headings: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """The first `labels` columns are aligned left, and the others right."""
    separator = "|" + "---|" * labels + "--:|" * (len(headings) - labels)
    header, *lines = ("| " + " | ".join(cells) + " |" for cells in [headings, *rows])
    return "\n".join([header, separator, *lines])


def replace_regions(page: str, regions: Mapping[str, str]) -> str:
    """Replaces the text between `<!-- figures:NAME -->` and `<!-- /figures:NAME -->` for each name in `regions`."""
    for name, text in regions.items():
        start, end = f"<!-- figures:{name} -->", f"<!-- /figures:{name} -->"
        found = re.search(f"{start}.*?{end}", page, re.DOTALL)
        if not found:
            raise LookupError(f"the markers {start} and {end} are missing")
        page = f"{page[: found.start()]}{start}\n\n{text}\n\n{end}{page[found.end() :]}"
    return page
