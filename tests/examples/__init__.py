"""Runs the examples of the README and the manual exactly as they are printed.

    def test_backups(machine):
        machine.run("etcray up --detach && etcray put greeting hello")
        assert "intact" in machine.run(example("backup.md", "backup --check"))

`example` returns a code block of a page, and `Machine` runs it in Linux namespaces with a network, a process
table and a /var of their own. Port 2379 and `--address auto` therefore reach only what the test has started.

machine     the runner
blocks      `example` and `examples`; finds their calls in all tests, so that a quick test can report a block
            that no test runs

    python -m tests.examples       lists every code block with the tests that run it
"""
