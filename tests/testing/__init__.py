"""`etcray.testing`: the server in this process, and its plugin in a project outside the checkout."""
