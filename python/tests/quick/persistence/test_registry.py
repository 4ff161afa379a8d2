"""Which store a URI stands for."""

from __future__ import annotations

import pytest

from holdfast.persistence import (
    BadUri,
    FilesystemStore,
    Store,
    UnknownScheme,
    Uri,
    make_store,
    register,
)


# The same cases as the Rust client's.
# guarantee: stores-from-uris
@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("/var/lib/jobs", ("file", "", "/var/lib/jobs")),
        ("jobs?x=%20", ("file", "", "jobs?x=%20")),
        ("c/a://b", ("file", "", "c/a://b")),
        ("file:///a%20b", ("file", "", "/a b")),
        ("FILE://localhost/a", ("file", "localhost", "/a")),
        ("holdfast://a:1,b:2/site", ("holdfast", "a:1,b:2", "/site")),
        ("holdfast://[::1]:7480", ("holdfast", "[::1]:7480", "")),
    ],
)
def test_uris_come_apart(text, parts):
    uri = Uri.parse(text)
    assert (uri.scheme, uri.authority, uri.path) == parts
    assert uri.query == ()
    assert str(uri) == text


def test_queries_come_apart():
    uri = Uri.parse("holdfast://a:1/n?peers=b:2,c:3&timeout=5&x&y=%C3%A9")
    pairs = (("peers", "b:2,c:3"), ("timeout", "5"), ("x", ""), ("y", "\u00e9"))
    assert (uri.path, uri.query) == ("/n", pairs)


@pytest.mark.parametrize("text", ["", "file:///a%", "file:///a%2", "file:///%zz", "file:///%ff"])
def test_what_stands_for_no_text_is_refused(text):
    with pytest.raises(BadUri):
        Uri.parse(text)


# guarantee: stores-from-uris
def test_bare_path_means_a_file(tmp_path):
    for uri in (str(tmp_path / "x"), f"file://{tmp_path}/x", f"file://localhost{tmp_path}/x"):
        store = make_store(uri)
        assert isinstance(store, FilesystemStore)
        assert store.name == f"file://{tmp_path}/x"
    assert not (tmp_path / "x").exists(), "it is made by the first save"


@pytest.mark.parametrize("uri", ["file://host/a", "file://", "file:///a?x=1"])
def test_files_that_are_not_here_are_refused(uri):
    with pytest.raises(BadUri, match=uri.replace("?", r"\?")):
        make_store(uri)


# guarantee: stores-from-uris
def test_unknown_scheme_lists_those_that_are_known():
    with pytest.raises(UnknownScheme, match=r"unknown scheme 'nope' in 'nope://x'; .*: file"):
        make_store("nope://x")


# guarantee: stores-from-uris
def test_registered_constructor_makes_the_stores_of_its_scheme():
    made = []

    class Own(Store):
        load = remove = replace = save = None

        def __init__(self, uri, *args, **kwargs):
            made.append((uri.authority, args, kwargs))

    register("Test+own", lambda *_: pytest.fail("it was overwritten"))
    # Silently, as upstream does.
    register("test+own", Own)
    assert isinstance(make_store("TEST+OWN://x", 1, y=2), Own)
    assert made == [("x", (1,), {"y": 2})]
    with pytest.raises(BadUri):
        register("a b", Own)
    with pytest.raises(TypeError, match="no constructor"):
        register("test", "no constructor")


# Used like GC3Pie's class of this name, from the module that GC3Pie documents.
def test_class_of_a_user_hands_its_url_on():
    from holdfast.persistence.store import Store, make_store, register

    class Own(Store):
        load = remove = replace = save = None

        def __init__(self, url=None):
            super().__init__(url)

    register("test+handed", Own)
    assert str(make_store("test+handed://x/y").url) == "test+handed://x/y"
    assert Own("test+handed://x/y").url == Uri.parse("test+handed://x/y")
    assert Own().url is None


# guarantee: stores-from-uris, checked-input
@pytest.mark.parametrize(
    ("path", "meant"),
    [
        ("127.0.0.1:7480,127.0.0.1:7490", "holdfast://127.0.0.1:7480,127.0.0.1:7490"),
        ("[::1]:7480/jobs", "holdfast://[::1]:7480/jobs"),
        ("holdfast:/a:1/jobs", "holdfast://a:1/jobs"),
        (" holdfast://a:1/jobs", "holdfast://a:1/jobs"),
        ("\ufeffholdfast+tls://a:1/jobs\r", "holdfast+tls://a:1/jobs"),
        (" file:///jobs", "file:///jobs"),
    ],
)
def test_mistyped_uri_is_no_directory(path, meant, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    id_ = FilesystemStore(path).save([1])
    with pytest.raises(BadUri) as refused:
        make_store(path)
    assert f"write {meant!r}, or {'./' + path!r}" in str(refused.value)
    store = make_store(f"./{path}")
    assert store.load(id_) == [1]
    store.remove(id_)
    assert store.list() == []


def test_directory_with_a_stray_character_must_exist(tmp_path):
    path = f"{tmp_path}/jobs\r"
    with pytest.raises(BadUri, match=r"did you mean '.*/jobs'"):
        make_store(path)
    id_ = FilesystemStore(path).save([1])
    assert make_store(path).load(id_) == [1]
