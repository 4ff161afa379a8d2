"""Which errors of a database are worth another attempt, and who is to blame for them."""

from __future__ import annotations

import sqlite3

import pytest
from sqlalchemy import exc
from twisted.internet.defer import FirstError
from twisted.python.failure import Failure

from holdfast.buildbot.core.outage import (
    Outage,
    Withheld,
    blame_database,
    cause_of,
    is_our_outage,
    is_sites_error,
    outage_of,
)


def error(kind, *arguments, statement="SELECT", **attributes):
    cause = Exception(*arguments)
    vars(cause).update(attributes)
    return kind(statement, (), cause)


def gathered(one):
    return FirstError(Failure(one), 0)


@pytest.mark.parametrize(
    ("failed", "outage"),
    [
        (exc.TimeoutError(), Outage.UNREACHABLE),
        (exc.DataError("", (), OSError(), connection_invalidated=True), Outage.UNREACHABLE),
        (error(exc.OperationalError), Outage.UNREACHABLE),
        (error(exc.OperationalError, 1213), Outage.CONFLICT),
        (error(exc.OperationalError, 1366), None),
        (error(exc.IntegrityError, 1062), None),
        (error(exc.InternalError, "no", pgcode="25006"), Outage.READ_ONLY),
        (error(exc.InternalError, "no", sqlstate="08006"), Outage.UNREACHABLE),
        (error(exc.DataError, {"C": "2200H"}), Outage.OTHER),
        (exc.ProgrammingError("", (), sqlite3.ProgrammingError("cannot bind")), None),
    ],
)
def test_errors_of_each_driver_are_classified(failed, outage):
    assert outage_of(failed) is outage_of(gathered(failed)) is outage


def test_outage_of_another_database_is_an_error_of_the_site():
    for failed, expected in [
        (exc.TimeoutError(), (False, True)),
        (blame_database(exc.TimeoutError()), (True, False)),
        (blame_database(error(exc.DataError)), (False, False)),
        (Withheld(), (False, False)),
    ]:
        assert (is_our_outage(gathered(failed)), is_sites_error(gathered(failed))) == expected


def test_only_a_failed_connection_is_described_by_more_than_its_first_line():
    text = "one\n\tadvice\ntwo"
    assert cause_of(error(exc.OperationalError, text, statement=None)) == "Exception: one; two"
    for other in (
        error(exc.OperationalError, text),
        error(exc.OperationalError, {"M": text, "C": "53100"}, statement=None),
        Exception(text),
    ):
        assert cause_of(other) == "Exception: one"
