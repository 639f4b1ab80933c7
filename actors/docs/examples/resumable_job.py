"""A batch job that resumes. Interrupt or kill it at any moment, and start it again."""

import time

from etcray import Cluster


def square(number):
    time.sleep(0.01)  # the real work goes here
    return number * number


with Cluster.launch(nodes=1, name="squares", listen="127.0.0.1:0") as cluster:
    print(sum(cluster.map(square, range(2_000), name="squares")))
