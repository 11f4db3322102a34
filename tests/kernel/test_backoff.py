from trimaran.backoff import Backoff


def test_waits_double_up_to_the_longest_and_begin_again_after_a_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_wait() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert [backoff.next_wait() for _ in range(2)] == [1, 2]
