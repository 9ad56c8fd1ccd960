"""
Put, get and watch a key with plain grpcio, without the client of twistedetcd.

Run ``pip install grpcio``, start a member, and run ``python examples/grpcio_client.py``.
"""

import grpc  # type: ignore[import-untyped]

from twistedetcd.pb import rpc_pb2 as pb

with grpc.insecure_channel("127.0.0.1:2379") as channel:
    put = channel.unary_unary(
        "/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString, pb.PutResponse.FromString
    )
    get = channel.unary_unary(
        "/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, pb.RangeResponse.FromString
    )
    watch = channel.stream_stream(
        "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
    )

    put(pb.PutRequest(key=b"greeting", value=b"hello"))
    print(get(pb.RangeRequest(key=b"greeting")).kvs[0].value)  # b'hello'

    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"greeting"))
    responses = watch(iter([request]))
    next(responses)  # The first response confirms that the watch exists.
    put(pb.PutRequest(key=b"greeting", value=b"hello again"))
    print(next(responses).events[0].kv.value)  # b'hello again'
    responses.cancel()
