"""Ray Serve's task API on a queue of etcray. Optional: it needs `pip install 'ray[serve]'`, and nothing else
imports it. The manual is actors/docs/reference/serve-task-api.md.

    adapter      `TaskAdapter`, Serve's `TaskProcessorAdapter`
    consumer     the worker of a replica: handlers by name, and tasks that it cannot process
    replica      starts the consumer after `reconfigure`, and ends a replica whose consumer has died
    tasks        a task as an item, and the report of its failure to another queue
    scaling      `QueuePolicy`, an autoscaling policy
    connecting   from options to a client

Serve's API is alpha, so only `adapter` and `replica` import it. Retries, statuses and the orderly stop are
those of the queue and its worker.
"""

from etcray.serve.adapter import TaskAdapter
from etcray.serve.scaling import QueuePolicy

__all__ = ["QueuePolicy", "TaskAdapter"]
