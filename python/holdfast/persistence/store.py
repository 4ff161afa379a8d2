"""The interface of all stores, and their creation, as in ``gc3libs.persistence.store``."""

from __future__ import annotations

import abc
import builtins
import os
from typing import Any, Callable

from holdfast._engine.stray import is_stray, why_stray
from holdfast.persistence.errors import BadUri, UnknownScheme
from holdfast.persistence.persistable import Persistable
from holdfast.persistence.uri import Uri, is_scheme, refuse_near_uri

__all__ = ["Persistable", "Store", "make_store", "register"]


class Store(abc.ABC):
    """A store of objects. Calls block. :func:`make_store` creates one.

    Args:
        url: The URI of the store, if it has one.

    Raises:
        BadUri: The URI is invalid.
    """

    url: Any = None
    """The URI of the store."""

    def __init__(self, url: str | Uri | None = None) -> None:
        self.url = Uri.parse(url) if url and isinstance(url, str) else url

    def pre_fork(self) -> None:  # noqa: B027 # it may be all that is needed
        """Call it before the program forks: releases what a child process must not share.

        It is also safe to fork without this call.
        """

    def post_fork(self) -> None:  # noqa: B027 # it may be all that is needed
        """Call it after a fork, in parent and child."""

    def invalidate_cache(self) -> None:  # noqa: B027 # it may be all that is needed
        """Clears the cache of loaded objects: the next load of each object returns a new one."""

    def list(self, **filters: Any) -> builtins.list[str]:
        """Returns the ids of all objects that match the filters, in order.

        Raises:
            NotImplementedError: This kind of store does not support it.
        """
        raise NotImplementedError(f"list is not implemented by {type(self).__name__}")

    @abc.abstractmethod
    def load(self, id_: str) -> Any:
        """Loads the object with this id.

        Raises:
            LoadError: It does not exist.
        """

    @abc.abstractmethod
    def remove(self, id_: str) -> None:
        """Removes an object, but not its children. Succeeds if it does not exist."""

    @abc.abstractmethod
    def replace(self, id_: str, obj: Any) -> None:
        """Stores a copy of an object under this id instead of its own."""

    @abc.abstractmethod
    def save(self, obj: Any) -> str:
        """Saves an object and returns its id, which is also set on the object if possible."""


_constructors: dict[str, Callable[..., Store]] = {}
"""The constructors by scheme."""


def make_store(uri: str | Uri, *args: Any, **kwargs: Any) -> Store:
    """Creates the store that a URI names.

    - ``holdfast://HOST:PORT[,HOST:PORT…]/NAMESPACE``: a cluster; see
      :class:`~holdfast.persistence.ClusterStore`
    - ``holdfast+tls://[HOST:PORT,…]/NAMESPACE[?credential=PATH]``: a secured cluster
    - ``file:///PATH``, or a plain path: a directory; see
      :class:`~holdfast.persistence.FilesystemStore`
    - any scheme registered with :func:`register`

    Does not connect: an unreachable store is reported by the first call.

    Args:
        uri: The URI.
        args: Further arguments of the constructor.
        kwargs: Further arguments of the constructor.

    Raises:
        UnknownScheme: The message lists the known schemes.
        BadUri: The URI does not name a store, or a path looks like a mistyped URI, such as
            ``HOST:PORT/jobs``. ``./PATH`` names such a directory.
        UnusableKey: ``HOLDFAST_PICKLE_KEY_FILE`` names a file that cannot be used.
        TypeError: The constructor does not have one of the arguments. GC3Pie's stores ignore
            unknown arguments, but a misspelt ``allow`` would allow everything.
    """
    parsed = uri if isinstance(uri, Uri) else Uri.parse(str(uri))
    if parsed.path == parsed.text:
        refuse_near_uri(parsed.text)
    if parsed.scheme == "file" and is_stray(parsed.text) and not os.path.isdir(parsed.path):
        raise parsed.bad(f"it {why_stray(parsed.text)}")
    constructor = _constructors.get(parsed.scheme)
    if constructor is None:
        raise UnknownScheme(parsed.scheme, parsed.text, _constructors)
    return constructor(parsed, *args, **kwargs)


def register(scheme: str, constructor: Callable[..., Store]) -> None:
    """Registers the constructor for a scheme, and replaces an earlier one.

    Args:
        scheme: Letters, digits, ``+``, ``-`` and ``.``, beginning with a letter.
        constructor: Gets the :class:`~holdfast.persistence.uri.Uri` and the further arguments of
            :func:`make_store`.

    Raises:
        TypeError: The constructor is not callable.
        BadUri: The scheme is invalid.
    """
    if not callable(constructor):
        raise TypeError(f"the constructor for scheme {scheme!r} is not callable: {constructor!r}")
    if not is_scheme(scheme):
        raise BadUri(
            scheme, "a scheme consists of letters, digits, +, - and ., and begins with a letter"
        )
    _constructors[scheme.lower()] = constructor
