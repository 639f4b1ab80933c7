"""The example of sql-tools.md that needs Ray Data. `test_in_order` runs the others."""

import pytest

from tests.examples.blocks import example

pytestmark = pytest.mark.cluster


@pytest.mark.long(part="ray-libraries")
def test_ray_data_reads_an_export(serving):
    serving.run("etcray put a 1; etcray put b 1; etcray history export ./export")
    serving.run("etcray put a 2; etcray del a; etcray history export ./export; etcray down")
    assert "[(b'a', 3), (b'b', 1)]" in serving.python(example("sql-tools.md", "ray.data.read_parquet"))
