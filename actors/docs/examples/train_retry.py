"""Ray Train workers share a barrier, and continue from their checkpoint after one of them is killed.

Needs `pip install 'ray[default,train]' torch`.
"""

import os
import signal
import tempfile
from pathlib import Path

import ray
from ray import train
from ray.train import collective
from ray.train.torch import TorchTrainer

from etcray import Cluster
from etcray.client import Barrier

WORKERS = 2
EPOCHS = 4


def train_loop(config: dict[str, Barrier]) -> None:
    barrier, rank = config["barrier"], train.get_context().get_world_rank()
    if rank == 0:
        barrier.reset()  # the previous attempt has left it broken
    collective.barrier()  # Ray Train's own: no worker may join before the reset

    first = 0
    if checkpoint := train.get_checkpoint():
        with checkpoint.as_directory() as folder:
            first = int(Path(folder, "epochs").read_text())

    with barrier:
        for epoch in range(first, EPOCHS):
            if (rank, first, epoch) == (1, 0, 2):  # simulate a crash in the first attempt
                train.get_all_reported_checkpoints()  # waits until they are committed
                os.kill(os.getpid(), signal.SIGKILL)
            barrier.wait()  # the real work goes before this
            with tempfile.TemporaryDirectory() as folder:
                Path(folder, "epochs").write_text(str(epoch + 1))
                saved = train.Checkpoint.from_directory(folder) if rank == 0 else None
                train.report({"first": first, "epochs": epoch + 1}, checkpoint=saved)


ray.init(num_cpus=WORKERS)
with (
    Cluster.launch(nodes=1, name="training", listen="127.0.0.1:0", history=False) as cluster,
    tempfile.TemporaryDirectory() as checkpoints,
):
    trainer = TorchTrainer(
        train_loop,
        train_loop_config={"barrier": cluster.client().barrier("epoch", parties=WORKERS)},
        scaling_config=train.ScalingConfig(num_workers=WORKERS),
        run_config=train.RunConfig(
            storage_path=checkpoints, failure_config=train.FailureConfig(max_failures=1)
        ),
    )
    metrics = trainer.fit().metrics or {}
    print(f"{metrics['epochs']} epochs, resumed after {metrics['first']}")
