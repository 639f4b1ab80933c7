"""All watches of a gateway, fed by one event stream from a member, however many watchers there are.

`feed` is the asyncio shell: it long-polls a member for new events. `hub` takes each batch of events, finds
the matching watchers (`index`, by key range), and queues the batch for their clients (`stream`). `responses`
builds messages from encoded parts, so that each event is encoded once for all watchers. In a cluster with
many gateways, the poll names the watched keys (`subscription`), and goes to a follower.

A watcher that starts at a past revision, or whose client was slow, is served from stored revisions
(`catch_up`) until it can switch to live events. No event is lost or duplicated at the switch. Events come
only from applied entries, so they are durable on a quorum before any client sees them.

Everything but `feed` is pure: time, randomness and responses are passed in.
"""
