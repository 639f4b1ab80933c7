"""The subcommands of `etcray experiment`.

    experiment   their names, options and help; options: those that all runs share
    running      list, run, sweep, versus-etcd, report and compare
    simulating   simulate
    predicting   fit and predict

`experiment` imports the last three only when a command runs, so that `etcray --help` stays fast.
"""
