"""How many workers `Cluster.drain` starts."""

import pytest

from etcray.maps.running.workers import drain_size


@pytest.mark.parametrize(("most", "size"), [(None, 4), (1, 1), (500, 4)])
def test_workers_that_reserve_nothing_do_not_outnumber_the_cpus(most, size):
    assert drain_size({"num_cpus": None}, 4, most) == size


@pytest.mark.parametrize("options", [{}, {"num_cpus": 0}, {"num_cpus": None, "num_gpus": 1}])
def test_other_workers_are_limited_by_max_tasks_and_by_ray(options):
    assert [drain_size(options, 0, most) for most in (None, 500)] == [1, 500]
