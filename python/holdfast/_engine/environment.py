"""The endpoints and the namespace of a client, from its arguments or the environment.

An empty value is refused where it would be used. It usually comes from an unset variable in a
script, and the default would be another cluster or namespace than the one that was meant.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from holdfast._engine.credential import hide_tokens, namespace_of
from holdfast.errors import BadRequest, Reason

if TYPE_CHECKING:
    from collections.abc import Sequence


def endpoints_of(endpoints: str | Sequence[str] | None, default: str) -> list[str]:
    """The initial endpoints; see ``holdfast.Client``.

    Raises:
        BadRequest: they come from ``HOLDFAST_ENDPOINTS``, which is empty; or they would be the
            default, while ``HOLDFAST_NAME`` selects another local cluster.
    """
    if endpoints is None:
        endpoints = os.environ.get("HOLDFAST_ENDPOINTS")
        if endpoints is None:
            if default:
                _refuse_local_name()
            endpoints = default
        elif not endpoints.replace(",", "").strip():
            message = "HOLDFAST_ENDPOINTS is empty; set it to HOST:PORT,…, or unset it"
            raise BadRequest(Reason.BAD_REQUEST, message)
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",")
    return [hide_tokens(endpoint.strip()) for endpoint in endpoints if endpoint.strip()]


def _refuse_local_name() -> None:
    name = os.environ.get("HOLDFAST_NAME", "default")
    if not name:
        raise BadRequest(Reason.BAD_REQUEST, "HOLDFAST_NAME is empty; give it a value, or unset it")
    if name != "default":
        message = (
            f"HOLDFAST_NAME is {name!r}, but a client cannot find a local cluster by its name; "
            "set HOLDFAST_ENDPOINTS to the addresses that holdfast ps lists"
        )
        raise BadRequest(Reason.BAD_REQUEST, message)


def chosen_namespace(given: str | None, credential: str | None = None) -> str:
    """The namespace that is given, or else that of the environment or the credential file.

    Raises:
        BadRequest: it is empty.
    """
    name = os.environ.get("HOLDFAST_NAMESPACE") if given is None else given
    if name is None:
        return namespace_of(credential)
    if not name:
        where = "HOLDFAST_NAMESPACE" if given is None else "namespace"
        message = f"{where} is empty; name a namespace, such as 'default', or leave it unset"
        raise BadRequest(Reason.BAD_REQUEST, message)
    return name
