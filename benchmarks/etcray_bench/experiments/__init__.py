"""Defines and runs experiments on real clusters.

    etcray experiment list
    etcray experiment run clients --quick
    etcray experiment run members --set members=1,3 --set value_bytes=4096 --results mine.duckdb
    etcray experiment sweep members=1,3,5 workload=put,ycsb-a
    etcray experiment run mine.py
    etcray experiment report mine.duckdb -o mine.html

An experiment declares a question, its variables, and how to measure one point. This package is the
framework; the built-in experiments are in `etcray_bench.catalog`.

How a sweep runs
----------------
- The points are all combinations of the variables' values. All are checked before a cluster starts.
- Points are interleaved: each round measures every point once, so interference from the machine affects them
  alike. Points with equal `SystemSpec`s share a cluster within a round, and only one cluster runs at a time.
- The clusters of an `in_turns` variable (a transport, a system) run side by side instead.
- Each repetition is written to the results file when it is complete. An interrupted sweep resumes when the
  same command is run again; nothing is measured twice.
- A failed point is stored with its error, its cluster is stopped, and the sweep continues.
- The store is verified after each built-in workload. Then its keys are deleted and their space is freed.

    experiment    the class: variables, points, and one repetition
    variables     the options that can be varied; checking: reading and checking the chosen values
    trial         what an experiment's own functions get
    schedule      faults, and injecting them
    shipping      pickling a user's workload; files: loading a user's file
    measuring     one load on one system, as a sample, with elections and the machines' load
    sweep         the order of points, and their clusters
    runner        one run: its plan and its results file
    scratch       temporary directories, and those that killed runs have left
    progress      the progress display
"""
