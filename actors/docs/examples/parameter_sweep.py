"""A parameter sweep in two rounds. The second replaces the first, and SQL still knows every trial."""

from itertools import product

from etcray import Cluster


def train(trial):
    """Gradient descent with momentum on (x - 3)²."""
    x = velocity = 0.0
    for _ in range(20):
        velocity = trial["momentum"] * velocity - trial["rate"] * 2 * (x - 3)
        x += velocity
    return {**trial, "loss": (x - 3) ** 2}


def grid(rates):
    return [{"rate": rate, "momentum": momentum} for rate, momentum in product(rates, (0.0, 0.5, 0.9))]


BEST_TRIALS = """
SELECT (value_json->>'rate')::DOUBLE AS rate, (value_json->>'momentum')::DOUBLE AS momentum,
    (value_json->>'loss')::DOUBLE AS loss, committed_at,
    (key, mod_revision) IN (SELECT (key, mod_revision) FROM kv) AS is_latest_round
FROM history
WHERE key_text LIKE '/etcray/maps/sweep/results/%' AND op = 'put'
ORDER BY loss LIMIT 5
"""

with Cluster.launch(nodes=1, name="sweep", listen="127.0.0.1:0") as cluster:
    coarse = cluster.map(train, grid([0.001, 0.01, 0.1]), name="sweep", on_change="restart")
    best = min(coarse, key=lambda result: result["loss"])["rate"]
    cluster.map(train, grid([best / 2, best * 2, best * 4]), name="sweep", on_change="restart")
    print(cluster.sql(BEST_TRIALS))
