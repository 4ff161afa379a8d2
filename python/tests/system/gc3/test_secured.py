"""Sessions on a secured cluster contain no token, and lose no task when access is denied."""

# guarantee: no-leaked-secrets

from __future__ import annotations

import gc3libs
import pytest
from gc3libs.session import Session

from holdfast.persistence import BadUri, StoreRefused
from tests.support.cluster import wait_until
from tests.support.tls import TOKEN, files_with_secret


def task():
    return gc3libs.Application(["/bin/true"], inputs=[], outputs=[], output_dir=".")


def test_session_keeps_its_tasks_when_its_credential_is_removed(secured, tmp_path):
    file, path = secured.add_client("ci", "--namespace", "jobs"), tmp_path / "S"
    id_ = Session(str(path), store_or_url=f"holdfast+tls:///jobs?credential={file}").add(task())
    secured.run("clients", "remove", "ci")

    def refusal():
        try:
            assert list(Session(str(path)).tasks) == [id_]
        except StoreRefused as error:
            return error.reason

    assert wait_until(refusal, "the session is refused") == "UNAUTHENTICATED"
    assert files_with_secret(path, file) == []
    secured.add_client("next", "--namespace", "jobs").replace(file)
    assert refusal() is None


def test_token_in_a_url_is_not_written_to_the_session(tmp_path):
    session = Session(str(tmp_path / "S"), store_or_url=f"holdfast+tls:///jobs?credential={TOKEN}")
    with pytest.raises(BadUri, match="must be the path") as bad:
        session.add(task())
    assert TOKEN not in repr(bad.value) + (tmp_path / "S/store.url").read_text()
