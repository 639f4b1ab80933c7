"""Experiments: results, reports, comparisons and sweeps, and a short run of every experiment.

synthetic                synthetic measurements with known medians, for the code that reads results
test_results             the results file: round trip, versions, resuming
test_report              the data and the titles of a report
test_comparison          ratios, spreads and verdicts
test_versus              the targets and the tables of versus-etcd
test_choices             points, values, options and their errors
test_interrupted         resuming a sweep after kill -9
test_experiments_run     every experiment, at one quick point, on real clusters
test_several_nodes       members and generators on several Ray nodes
"""
