"""Keeps a gateway on each machine that needs one.

`controller` starts and stops the gateways, and `config.gateway_plan` assigns their hosts and ports.
`idle_machines` decides which machines go without one, so that Ray's autoscaler can remove them.
"""
