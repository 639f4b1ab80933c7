"""Experiments: results, reports, comparisons and sweeps, and a short run of every experiment.

synthetic                synthetic measurements with known means, for the code that reads results
test_results             the results file: round trip, versions, resuming
test_intervals           the coverage of confidence intervals
test_findings            headlines, warnings and the choice of plots
test_report              what a report draws
test_comparison          verdicts on two runs
test_versus              the targets and the tables of versus-etcd
test_choices             points, values, options and their errors
test_simulate            Raft in virtual time: known answers, determinism, a broken rule
test_interrupted         resuming a sweep after kill -9
test_experiments_run     every experiment, at one quick point, on real clusters
test_several_nodes       members and generators on several Ray nodes
"""
