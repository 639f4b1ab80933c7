"""An HTTP API that indexes documents in the background, with Ray Serve's task API and no broker. The indexer
has no replica until there is work.

Needs `pip install 'ray[serve]'`.
"""

import time

import ray
import requests
from fastapi import FastAPI
from ray import serve
from ray.serve.config import AutoscalingConfig, AutoscalingPolicy
from ray.serve.schema import TaskProcessorConfig
from ray.serve.task_consumer import instantiate_adapter_from_config, task_consumer, task_handler

from etcray import Cluster

# Only TASKS, POLICY and the launch below are specific to etcray.
TASKS = TaskProcessorConfig(
    queue_name="documents", adapter="etcray.serve.TaskAdapter", adapter_config=None, max_retries=1
)
POLICY = AutoscalingPolicy(
    policy_function="etcray.serve.QueuePolicy", policy_kwargs={"queue_name": "documents"}
)
SCALING = AutoscalingConfig(min_replicas=0, max_replicas=2, target_ongoing_requests=5, policy=POLICY)

URL = "http://127.0.0.1:8000"
http = FastAPI()


@serve.deployment(max_ongoing_requests=5, autoscaling_config=SCALING, ray_actor_options={"num_cpus": 0})
@task_consumer(task_processor_config=TASKS)
class Indexer:
    @task_handler(name="index")
    def index(self, text):
        if not text:
            raise ValueError("the document is empty")
        time.sleep(1)  # the real work goes here
        return {"words": len(text.split())}


@serve.deployment(ray_actor_options={"num_cpus": 0})
@serve.ingress(http)
class Api:
    def __init__(self, config, indexer):
        self.tasks = instantiate_adapter_from_config(config)

    @http.post("/documents")
    def submit(self, text: str):
        return self.tasks.enqueue_task_sync("index", kwargs={"text": text})

    @http.get("/documents/{task_id}")
    def status(self, task_id: str):
        return self.tasks.get_task_status_sync(task_id)


def replicas():
    return sum(serve.status().applications["default"].deployments["Indexer"].replica_states.values())


ray.init(include_dashboard=False)
with Cluster.launch(nodes=1, listen="127.0.0.1:0", history=False):
    serve.run(Api.bind(TASKS, Indexer.bind()))
    print("replicas before:", replicas())
    for text in ("a short document", ""):
        task = requests.post(f"{URL}/documents", params={"text": text}, timeout=60).json()
        while task["status"] in ("PENDING", "STARTED", "RETRY"):
            time.sleep(0.2)
            task = requests.get(f"{URL}/documents/{task['id']}", timeout=60).json()
        print(task["status"], task["result"])
    print("replicas after:", replicas())
    serve.shutdown()
