"""Parsing cluster URIs: the same cases as the Rust client's."""

from __future__ import annotations

import pytest

from holdfast.persistence import BadUri, Uri
from holdfast.persistence.cluster.location import WAIT, Location


def location(text):
    return Location.of(Uri.parse(text))


# guarantee: stores-from-uris
def test_uri_says_where_the_cluster_is():
    made = location("holdfast://a:1,b/site?peers=c:3,[::1]:4&timeout_s=2.5")
    assert made.endpoints == ("a:1", "b:7480", "c:3", "[::1]:4")
    assert (made.namespace, made.wait) == ("site", 2.5)
    assert made.name == "holdfast://a:1,b:7480,c:3,[::1]:4/site"
    for plain in ("holdfast://a:1", "holdfast://a:1?peers=b", "holdfast://a:1/default"):
        made = location(plain)
        assert (made.namespace, made.wait) == ("default", WAIT)
    made = location("holdfast://a:1/ci/jobs%2F")
    assert (made.namespace, made.name) == ("ci/jobs/", "holdfast://a:1/ci/jobs%2F")
    # Writes get the full time-out.
    assert location("holdfast://a:1/n?timeout_s=3600").session_idle == 7200


# guarantee: stores-from-uris, checked-input
@pytest.mark.parametrize(
    ("uri", "said"),
    [
        ("holdfast:///site", "it has no host"),
        ("holdfast://a:1/", "its namespace is empty"),
        ("holdfast://a:1/?peers=b", "its namespace is empty"),
        ("holdfast+tls:///site", "it has no credential"),
        ("holdfast://a:x/site", "'a:x' is not of the form HOST or HOST:PORT"),
        ("holdfast://a:0/site", "'a:0' is not of the form"),
        ("holdfast://a:65536/site", "'a:65536' is not of the form"),
        ("holdfast://:1/site", "':1' is not of the form"),
        ("holdfast://u@a:1/site", "'u@a:1' is not of the form"),
        ("holdfast://[::1/site", "is not of the form"),
        (
            "holdfast://a:1/n?time=3",
            "unknown parameter 'time'; the parameters are peers and timeout_s",
        ),
        ("holdfast://a:1/jobs/", "write 'jobs', or 'jobs%2F' for the namespace 'jobs/'"),
        ("holdfast://a:1/jobs/?peers=b", "it ends with a slash"),
        ("holdfast://a:1/n?timeout_s=0", "is '0'; it must be"),
        ("holdfast://a:1/n?timeout_s=43201", "is '43201'; it must be 0.001 to 43200 seconds"),
        ("holdfast://a:1/n?timeout_s=1min", "is '1min'"),
        ("holdfast://a:1/n?timeout_s=NaN", "is 'NaN'"),
    ],
)
def test_what_is_wrong_is_named(uri, said):
    with pytest.raises(BadUri) as error:
        location(uri)
    assert said in str(error.value)
