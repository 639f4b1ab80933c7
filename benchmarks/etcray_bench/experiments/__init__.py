"""Experiments on real clusters, each run by one command.

    etcray experiment list
    etcray experiment run clients --quick
    etcray experiment run members --set members=1,3 --set clients=64 --results mine.duckdb
    etcray experiment report mine.duckdb -o mine.html
    etcray experiment versus-etcd --markdown

An experiment declares a question, its variables, and how to measure one point. `sweep` starts the clusters,
repeats the measurements and stores them; `etcray_bench.report` plots them.

How a sweep runs
----------------
- The points are all combinations of the variables' values. Variables that need a different cluster vary
  slowest, so that points with equal `SystemSpec`s share a cluster.
- The values of an `in_turns` variable (a transport, a system) are compared with each other, so they are
  interleaved: all their clusters run, and each repetition visits all of them. Interference from the machine
  then affects them equally.
- Each point (or interleaved group) is written to the results file when it is complete. An interrupted sweep
  resumes when the same command is run again; nothing is measured twice.
- A failed point is stored with its error, its clusters are stopped, and the sweep continues.
- The store is verified after each load.

Adding an experiment
--------------------
Write a subclass of `Experiment`. Most need only `variables` and `plots`, and belong in `loads`. One that
measures something other than a load overrides `measure`, and gets its own module, listed in `registry`.

    experiment    the base class
    sweep         points, repetitions, resuming
    progress      progress output
    measuring     one load on one system, as a sample
    registry      all experiments by name
    loads         experiments that need only a load; the others have a module each
"""
