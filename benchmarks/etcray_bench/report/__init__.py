"""Reports on a results file, and comparisons of two.

    etcray experiment report results.duckdb
    etcray experiment report results.duckdb -o results.json
    etcray experiment compare before.duckdb after.duckdb -o difference.html

A report is one self-contained HTML file. Plots are inline SVG, so they scale, can be searched, and follow the
light or dark theme. It is made from a results file alone, without a running cluster.

Contents
--------
- For each experiment, its question and its plots. A plot's title states the finding, computed from the
  samples, so it cannot be out of date.
- Every figure is a median over the repetitions, with an error bar from minimum to maximum. A single
  repetition has no bar and says nothing about noise.
- A table under the plots has the same numbers, and the error of every failed point. The environment comes
  last: machine, load average, versions and commit.
- Percentile axes give each further nine the same width, as HdrHistogram does, to show the tail.

Comparisons
-----------
Points match if experiment, system and variables are equal. The ratio of medians is shown with the lowest and
highest ratio of single repetitions. A difference is significant only if the two sets of repetitions do not
overlap, and the medians differ by more than the spread of either set and by more than 3 %. (No overlap is not
enough: two sets of three from one distribution do not overlap one time in ten.) A difference between single
repetitions is never significant.

Plots need matplotlib, from the extra `etcray[lab]`. Tables and comparisons on the terminal do not.

    lines         samples grouped into lines of points
    percentiles   latency distributions from encoded histograms
    findings      plot titles
    plots         lines and distributions as figures
    drawing       matplotlib, and colours that follow the theme
    contents      the contents of a report; as JSON, the console opens them
    page, style   HTML and CSS
    comparison    two results, point by point
    versus        the additional tables of versus-etcd
    tables        a table, independent of its output format
"""
