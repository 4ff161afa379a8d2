"""What all tests find at hand."""

from __future__ import annotations

import os

from tests.support.cluster import (  # noqa: F401 - fixtures
    _shared_faulty_cluster,
    client,
    cluster,
    faulty_cluster,
    namespace,
)
from tests.support.hidden import _shared_hidden_cluster, hidden_cluster  # noqa: F401 - fixtures
from tests.support.place import place  # noqa: F401 - fixtures
from tests.support.secured import _shared_secured_cluster, secured  # noqa: F401 - fixtures

# Tests must not use the credential of the user's own cluster.
os.environ.pop("HOLDFAST_CREDENTIAL", None)
