"""Decides whether a size is flat over the second half of a run. It has no IO."""

import itertools
import statistics

# Resident memory moves with the allocator's pages and with the rate of writes.
HEAP_NOISE_KIB = 2048
HEAP_NOISE_SHARE = 0.03
COUNT_NOISE = 20


def second_half(values: list[int]) -> list[int]:
    return values[(len(values) - 1) // 2 :]


def growth(values: list[int]) -> float:
    """Over the second half, by the median slope of all pairs of samples (Theil-Sen), which single peaks do not move."""
    half = second_half(values)
    slopes = [(half[late] - half[early]) / (late - early) for early, late in itertools.combinations(range(len(half)), 2)]
    return statistics.median(slopes) * (len(half) - 1) if slopes else 0


def is_heap_flat(values_kib: list[int]) -> bool:
    return growth(values_kib) <= max(HEAP_NOISE_KIB, HEAP_NOISE_SHARE * statistics.median(second_half(values_kib)))


def is_count_flat(values: list[int], at_rest: int) -> bool:
    return at_rest - second_half(values)[0] < COUNT_NOISE
