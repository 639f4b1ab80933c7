"""What both the actors and the launcher need of Ray and of the machine.

ray_runtime  Ray's nodes, actors, tasks and errors; `client_handles` adapts handles of Ray Client
ray_private  every use of a private name of Ray, each with a fallback or an error
actor_settings  the settings of Ray that actors need: large inline messages, a short TCP timeout
autoscaler   Ray's autoscaler: detecting it, its view of the nodes, and requests for more
state_file   the cluster's `cluster.json`, and its launch lock
run_file     the record by which a user's commands find a running cluster
log_places   collects event logs from all Ray nodes
authority    the cluster's own certificate authority
"""
