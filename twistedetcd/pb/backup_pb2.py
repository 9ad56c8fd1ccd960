# Made from backup.proto by `make proto`: change that file, not this one.
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.pool import define

define(
    globals(),
    b'\n\x1btwistedetcd/pb/backup.proto\x12\rtwistedetcdpb\x1a\x18twistedetcd/pb/rpc.proto"\x12\n\x10Ba'
    b'ckupNowRequest"a\n\x11BackupNowResponse\x12,\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.Resp'
    b'onseHeader\x12\x10\n\x08revision\x18\x02 \x01(\x03\x12\x0c\n\x04file\x18\x03 \x01(\t2R\n\x06Backu'
    b'p\x12H\n\x03Now\x12\x1f.twistedetcdpb.BackupNowRequest\x1a .twistedetcdpb.BackupNowResponseb\x06p'
    b'roto3'
)
