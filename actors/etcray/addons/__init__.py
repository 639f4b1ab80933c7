"""The optional parts. Of the store and its history, only the entry points import them.

    postgres     serves SQL over PostgreSQL's protocol; its dialect is in `etcray_storage.addons`
    console      the web console
    source       copies another etcd, for `etcray up --follow`
    migration    `etcray migrate`, which uses parts of `source`

They are installed with etcray. The gateway's and the history's actors hand them in through
`gateway.addon_interfaces` and `history.addon_interfaces`, and so does `etcray.testing`. Besides these, only
the commands import them; `tests/tidy` checks that.
"""
