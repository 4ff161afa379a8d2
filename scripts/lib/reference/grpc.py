"""The page of the gRPC API, from the descriptors and comments that protoc reads."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from google.protobuf import descriptor_pb2 as pb

from reference.markdown import escaped, link, table

INTRODUCTION = """\
Every node serves the package `holdfast.v1` on its client port, with reflection and health checks.
The definitions are in [proto/proto/holdfast/v1](../../proto/proto/holdfast/v1).
To write a client, start with [Cluster.OpenSession](#clusteropensession), \
[WriteContext](#writecontext) and [ResponseHeader](#responseheader).
[semantics.md](../concepts/semantics.md) says what the calls promise."""


def page(definitions: Path) -> Iterator[str]:
    """The blocks of the page."""
    sources = sorted(definitions.glob("holdfast/v1/*.proto"))
    with tempfile.NamedTemporaryFile() as out:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", "--include_source_info"]
        subprocess.run([*protoc, f"-I{definitions}", f"-o{out.name}", *sources], check=True)
        found = pb.FileDescriptorSet.FromString(out.read()).file
    files = [_File(file) for file in sorted(found, key=lambda file: file.name)]
    yield from ("# gRPC reference", INTRODUCTION)
    yield table(("file", "calls"), ((link(file.title), file.calls()) for file in files))
    for file in files:
        yield from file.blocks()


class _File:
    """One .proto file. A comment is found by the path of field numbers and indexes to its item."""

    def __init__(self, file: pb.FileDescriptorProto) -> None:
        self.title = Path(file.name).name
        self._file = file
        self._comments = {tuple(at.path): at for at in file.source_code_info.location}
        self._unwritten = {message.name: nth for nth, message in enumerate(file.message_type)}

    def calls(self) -> str:
        """Links to all calls."""
        return ", ".join(
            link(f"{service.name}.{method.name}", method.name)
            for service in self._file.service
            for method in service.method
        )

    def blocks(self) -> Iterator[str]:
        """Each call with its request and response, then the other messages and the enums."""
        file = self._file
        yield from (f"## {self.title}", self._comment(file.SYNTAX_FIELD_NUMBER))
        for nth, service in enumerate(file.service):
            at = (file.SERVICE_FIELD_NUMBER, nth)
            yield self._comment(*at)
            for index, method in enumerate(service.method):
                request = "stream " * method.client_streaming + _type(method.input_type)
                response = "stream " * method.server_streaming + _type(method.output_type)
                yield f"### {service.name}.{method.name}"
                yield f"{request} → {response}"
                yield self._comment(*at, service.METHOD_FIELD_NUMBER, index)
                for name in (method.input_type, method.output_type):
                    yield from self._message(name.rpartition(".")[2], "####")
        for name in list(self._unwritten):
            yield from self._message(name, "###")
        for nth, enum in enumerate(file.enum_type):
            at = (file.ENUM_TYPE_FIELD_NUMBER, nth)
            rows = [
                (
                    f"`{value.name}`",
                    str(value.number),
                    self._comment(*at, enum.VALUE_FIELD_NUMBER, i),
                )
                for i, value in enumerate(enum.value)
            ]
            yield from (f"### {enum.name}", self._comment(*at))
            yield table(("value", "number", "meaning"), rows)

    def _message(self, name: str, level: str) -> Iterator[str]:
        if name not in self._unwritten:
            return
        at = (self._file.MESSAGE_TYPE_FIELD_NUMBER, self._unwritten.pop(name))
        message = self._file.message_type[at[1]]
        rows = [
            (
                f"`{field.name}`",
                str(field.number),
                _field_type(field, message),
                self._comment(*at, message.FIELD_FIELD_NUMBER, nth),
            )
            for nth, field in enumerate(message.field)
        ]
        yield from (f"{level} {name}", self._comment(*at))
        yield table(("field", "number", "type", "meaning"), rows) or "No fields."
        for nth, oneof in enumerate(message.oneof_decl):
            comment = self._comment(*at, message.ONEOF_DECL_FIELD_NUMBER, nth)
            yield comment and f"`{oneof.name}`: {comment}"

    def _comment(self, *path: int) -> str:
        at = self._comments.get(path, pb.SourceCodeInfo.Location())
        parts = [*at.leading_detached_comments, at.leading_comments, at.trailing_comments]
        return escaped(re.sub(r"(?m)^ ", "", "\n".join(parts)).strip())


def _field_type(field: pb.FieldDescriptorProto, message: pb.DescriptorProto) -> str:
    for entry in message.nested_type:
        if entry.options.map_entry and field.type_name.endswith(f".{entry.name}"):
            return "map of " + " to ".join(_field_type(part, entry) for part in entry.field)
    scalar = field.Type.Name(field.type).removeprefix("TYPE_").lower()
    name = _type(field.type_name) if field.type_name else scalar
    if field.proto3_optional:
        return f"optional {name}"
    if field.HasField("oneof_index"):
        return f"{name}, one of `{message.oneof_decl[field.oneof_index].name}`"
    return f"repeated {name}" if field.label == field.LABEL_REPEATED else name


def _type(name: str) -> str:
    return link(name.removeprefix(".holdfast.v1."))
