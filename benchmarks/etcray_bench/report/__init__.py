"""Reports on a results file, and comparisons of two.

    etcray experiment report results.duckdb
    etcray experiment report results.duckdb -o results.json
    etcray experiment compare before.duckdb after.duckdb -o difference.html

A report is one self-contained HTML file. Plots are inline SVG, so they scale, can be searched, and follow the
light or dark theme. It is made from a results file alone, without a running cluster.

Contents
--------
- `contents.describe` decides everything that a report says. The HTML page and the console only lay it out.
- Warnings come first: a busy machine, shared cores, a saturated load generator, too few repetitions.
- A built-in experiment declares its plots. For a sweep or a user's experiment they are chosen from the
  variables and measures in the file.
- A plot's headline is a sentence computed from the samples. Every ratio has a 95 % confidence interval, and
  a difference is stated only if that interval excludes 1. `intervals` has the method.
- A point with a pause that did not end has no mean and no ratio, only a lower bound.
- A percentile is left out of a point if one of its repetitions has too few requests for it.
- A picture of what happened over time shows one repetition of a point, and names it.
- Every figure, sentence and table of a simulated run says so. It is never compared with a measured run.
- Tables have every number of the plots. The environment comes last.

The console also compares runs of different files, which no Python process sees together. For that the JSON
has each measure's mean and margin, and the thresholds and words of `comparison`; the console subtracts them.

Plots need matplotlib, from the extra `etcray[lab]`. Sentences, tables and comparisons on the terminal do not.

    intervals     means, ratios and their confidence intervals
    measures      the values and names of measures
    wording       numbers and settings as text
    lines         points grouped into panels and lines
    charts        which plots a run gets
    findings      headlines
    timelines     faults, elections, and their effect on throughput
    lanes         each member's roles and faults, the election, and the windows of close-ups and diagrams
    raft_findings the sentences about a failover, messages, lag and costs
    pauses        the pause against the election timeout
    saturation    the points that did not keep up with their rate
    cautions      the warnings
    conditions    the options of the clusters and loads
    predictions   predictions against measurements
    percentiles   latency distributions from encoded histograms
    plots         draws each kind of plot
    lane_plots    draws a failover and the messages, with a lane for each member
    drawing       matplotlib, and colours that follow the theme
    contents      the contents of a report; as JSON, the console opens them
    figures       the plots alone, as PDF, SVG or PNG
    page, style   HTML and CSS
    summary       warnings and headlines for a terminal
    comparison    two results, point by point
    performance   the table of the experiment of that name
    versus        the additional tables of versus-etcd
"""
