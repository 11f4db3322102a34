"""A histogram counts each value in its bucket, whichever value came before."""

from hypothesis import given
from hypothesis import strategies as st

from trimaran.metrics.histogram import Histogram

NUMBERS = st.integers(-4, 4).map(float)


@given(st.sets(NUMBERS), st.lists(NUMBERS))
def test_a_value_is_counted_under_the_first_bound_that_is_not_below_it(bounds, values):
    histogram, expected = Histogram(sorted(bounds)), [0] * (len(bounds) + 1)
    for value in values:
        histogram.observe(value)
        expected[sum(bound < value for bound in bounds)] += 1
    assert (histogram.counts, histogram.sum) == (expected, sum(values))
