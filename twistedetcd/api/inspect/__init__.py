"""twistedetcdpb.Inspect: the read-only service behind the console and the commands that etcdctl lacks."""
