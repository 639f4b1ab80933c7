"""The first step of a start: gathers its facts.

After `claiming` the cluster's name, an `inquiry` collects the facts with the readers in `gathering`. It waits
and asks again while the decision says so. `probing` asks gateways for what needs neither Ray nor a login.
"""
