"""The link check covers the paths of the manual that programs print and that shipped files name."""

from __future__ import annotations

import sys

from tests.support.checkout import ROOT

SCRIPT = "scripts/dev/lib/links.py"


def test_paths_in_any_file_must_lead_to_a_page_and_its_heading(checkout) -> None:
    checkout.write(
        {
            SCRIPT: (ROOT / SCRIPT).read_text(),
            "docs/nodes.md": "# Nodes\n\n## New addresses\n",
            "README.md": "[a](docs/nodes.md#new-addresses) [b](docs/gone.md)\n",
            "main.rs": 'help("see docs/nodes.md#moving, or https://example.org/docs/other.md")\n',
            "app.service": "# See docs/nodes.md.\n# See docs/masters.md.\n",
        }
    )
    assert checkout.run(sys.executable, SCRIPT, code=1).splitlines() == [
        "README.md:1: docs/gone.md: no such file",
        "app.service:2: docs/masters.md: no such file",
        "main.rs:1: docs/nodes.md#moving: no such heading",
    ]
