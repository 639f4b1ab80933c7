"""The manual in actors/docs: generators for its reference pages, and tests that it is current.

    python -m tests.manual       rewrites actors/docs/reference/ from the code; does not start Ray

markdown       tables, anchors and the list of pages
commands       options.md and commands.md, from the typer application
gateway        http.md and metrics.md, from the routes that a gateway registers and the metrics it renders
sql            sql.md, from DESCRIBE on a real history store
python_api     python.md, from the source of the exported classes
reference      all generated pages by name

The generators read declarations and never the output of `--help`, so the pages do not depend on the terminal
or on the versions of Python and typer.
"""
