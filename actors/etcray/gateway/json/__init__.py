"""etcd's API as JSON over HTTP, following the conventions of grpc-gateway.

`routes` derives the paths from one table. `gateway` calls the gRPC handler for each request, so both
protocols give the same responses and errors. `codec` converts messages to and from JSON: 64-bit integers are
strings, bytes are base64, and the alternative spellings that etcd accepts are accepted too.
"""
