"""Access to Ray and to the local machine, shared by the actors and the launcher.

ray_connection  this process's connection to Ray; starts a local Ray or joins a running one
ray_settings    the environment for one `ray.init`; `idle_agent` replaces Ray's unused agents
ray_directory   the directory of a Ray that etcray started; `ray_logs` bounds its logs
raylets         probes a node that Ray lists; `node_verdict` (pure) concludes whether it is still there
activity_probe  whether a silent actor still works, as seen from its own machine
cut_tolerance   how long a network cut a joined Ray survives
succession      what a launcher needs to replace a supervisor whose node is gone
ray_protection  when gateways are guarded; warnings about a joined Ray without authentication or TLS
ray_runtime     Ray's nodes, actors, tasks and errors; `client_handles` adapts Ray Client's handles
ray_deaths      asks Ray's head why actors have died
ray_private     every use of a private name of Ray, each with a fallback or an error
actor_classes   keeps the pickles of actor classes loadable during an upgrade or a rollback
actor_settings  the Ray settings that actors need: large inline messages, a short TCP timeout
autoscaler      Ray's autoscaler: detecting it, its view of the nodes, and requests for more
state_file      the cluster's `cluster.json`, and its launch lock
inventory       lists, sets aside and deletes a cluster's data on all nodes
identity        decides which of the stored clusters a launch opens
run_file        the record by which a user's commands find a running cluster
gateway_records the records by which they find this machine's gateways without Ray
log_readers     collects event logs from all Ray nodes
spec_secrets    finds the token and the CA that a spec leaves out when it passes through Ray
authority       the cluster's own certificate authority
"""

from etcray.protocol.spec import secret_finders
from etcray.runtime.spec_secrets import find as _find_secrets

secret_finders.append(_find_secrets)
