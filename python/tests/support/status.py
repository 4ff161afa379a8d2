"""The details of a status, as a node encodes them."""

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def encoded_status(code, reason, domain, metadata):
    """An encoded ``google.rpc.Status``, made by protobuf itself."""
    made = message_factory.GetMessageClass(_POOL.FindMessageTypeByName("test.Status"))()
    made.code, made.message = code, "what and why"
    packed = message_factory.GetMessageClass(_POOL.FindMessageTypeByName("test.ErrorInfo"))()
    packed.reason, packed.domain = reason, domain
    for name, text in metadata.items():
        packed.metadata.add(key=name, value=text)
    other = made.details.add()
    other.type_url, other.value = "type.googleapis.com/google.rpc.DebugInfo", b"\x08\x01"
    wrapped = made.details.add()
    wrapped.type_url = "type.googleapis.com/google.rpc.ErrorInfo"
    wrapped.value = packed.SerializeToString()
    return made.SerializeToString()


def _pool():
    file = descriptor_pb2.FileDescriptorProto(name="test.proto", package="test", syntax="proto3")
    kinds = descriptor_pb2.FieldDescriptorProto

    def message(name, **fields):
        made = file.message_type.add(name=name)
        for number, (field, kind) in enumerate(fields.items(), 1):
            is_many = isinstance(kind, str)
            made.field.add(
                name=field,
                number=number,
                label=kinds.LABEL_REPEATED if is_many else kinds.LABEL_OPTIONAL,
                type=kinds.TYPE_MESSAGE if is_many else kind,
                type_name=kind if is_many else None,
            )

    message("Any", type_url=kinds.TYPE_STRING, value=kinds.TYPE_BYTES)
    message("Entry", key=kinds.TYPE_STRING, value=kinds.TYPE_STRING)
    message("ErrorInfo", reason=9, domain=9, metadata=".test.Entry")
    message("Status", code=kinds.TYPE_INT32, message=kinds.TYPE_STRING, details=".test.Any")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return pool


_POOL = _pool()
