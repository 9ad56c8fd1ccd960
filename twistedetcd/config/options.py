"""The flags as Python keyword arguments.  Generated from the flag table by ``make flags``; do not edit."""

from collections.abc import Iterable
from datetime import timedelta
from os import PathLike
from typing import TypedDict


class Options(TypedDict, total=False):
    """The names and types of the options, for type checkers.  ``docs/flags.md`` describes them."""

    address: str | None
    """This member's peer address, as ``HOST:PORT``; it needs ``peers``.  Neither is a flag."""
    peers: str | Iterable[str] | None
    """The peer addresses of the seeds of a self-managing cluster, the same on every member."""
    name: str
    data_dir: str | PathLike[str]
    wal_dir: str | PathLike[str]
    listen_peer_urls: str | Iterable[str]
    listen_client_urls: str | Iterable[str]
    listen_client_http_urls: str | Iterable[str]
    socket_reuse_port: bool
    enable_grpc_gateway: bool
    heartbeat_interval: int
    election_timeout: int
    initial_election_tick_advance: bool
    snapshot_count: int
    snapshot_catchup_entries: int
    """
    Applied entries kept in memory so that slow followers can catch up without a snapshot. If unset,
    5000 are kept, and up to 256 MiB more while a member is absent or behind.
    """
    max_snapshots: int
    max_wals: int
    max_txn_ops: int
    max_request_bytes: int
    max_concurrent_streams: int
    grpc_keepalive_min_time: str | timedelta
    grpc_keepalive_interval: str | timedelta
    grpc_keepalive_timeout: str | timedelta
    watch_progress_notify_interval: str | timedelta
    backend_batch_interval: str | timedelta
    backend_batch_limit: int
    v2_deprecation: str
    max_learners: int
    raft_read_timeout: str | timedelta
    raft_write_timeout: str | timedelta
    initial_advertise_peer_urls: str | Iterable[str]
    advertise_client_urls: str | Iterable[str]
    initial_cluster: str
    discovery_srv: str
    discovery_srv_name: str
    discovery_token: str
    discovery_endpoints: str | Iterable[str]
    discovery_dial_timeout: str | timedelta
    discovery_request_timeout: str | timedelta
    discovery_keepalive_time: str | timedelta
    discovery_keepalive_timeout: str | timedelta
    discovery_insecure_transport: bool
    discovery_insecure_skip_tls_verify: bool
    discovery_cert: str | PathLike[str]
    discovery_key: str | PathLike[str]
    discovery_cacert: str | PathLike[str]
    discovery_user: str
    discovery_password: str
    initial_cluster_state: str
    initial_cluster_token: str
    strict_reconfig_check: bool
    pre_vote: bool
    downgrade_check_time: str | timedelta
    cert_file: str | PathLike[str]
    key_file: str | PathLike[str]
    client_cert_file: str | PathLike[str]
    client_key_file: str | PathLike[str]
    client_cert_auth: bool
    client_crl_file: str | PathLike[str]
    client_cert_allowed_hostname: str | Iterable[str]
    trusted_ca_file: str | PathLike[str]
    cors: str | Iterable[str]
    host_whitelist: str | Iterable[str]
    auto_tls: bool
    peer_cert_file: str | PathLike[str]
    peer_key_file: str | PathLike[str]
    peer_client_cert_file: str | PathLike[str]
    peer_client_key_file: str | PathLike[str]
    peer_client_cert_auth: bool
    peer_crl_file: str | PathLike[str]
    peer_cert_allowed_cn: str | Iterable[str]
    peer_cert_allowed_hostname: str | Iterable[str]
    peer_trusted_ca_file: str | PathLike[str]
    peer_auto_tls: bool
    peer_skip_client_san_verification: bool
    """
    Accept peers whose source address does not match their certificate's subject alternative names
    (SANs). If unset, such peers are rejected. But if a member's data directory was created or restored
    by a release without this check, the member accepts such peers and logs a warning.
    """
    self_signed_cert_validity: int
    cipher_suites: str | Iterable[str]
    tls_min_version: str
    tls_max_version: str
    auth_token: str
    auth_token_ttl: int
    root_password_file: str | PathLike[str]
    peer_network_is_private: bool
    bcrypt_cost: int
    user_requests_per_second: int
    audit_log: str | PathLike[str]
    listen_metrics_urls: str | Iterable[str]
    metrics: str
    enable_console: bool
    enable_pprof: bool
    warning_apply_duration: str | timedelta
    warning_unary_request_duration: str | timedelta
    log_level: str
    log_format: str
    log_outputs: str | Iterable[str]
    enable_log_rotation: bool
    log_rotation_config_json: str
    enable_distributed_tracing: bool
    distributed_tracing_address: str
    distributed_tracing_service_name: str
    distributed_tracing_instance_id: str
    distributed_tracing_sampling_rate: int
    quota_backend_bytes: int
    quota_auto_compact: str | timedelta
    """
    Discard the oldest history when the quota is nearly used, but always keep this much. If unset, it is
    5m for a self-managing member, serve() and twistedetcd run, unless --auto-compaction-retention is
    set to 0; otherwise it is off.
    """
    quota_auto_disarm: bool
    """
    Clear the NOSPACE alarm once 10% of the quota is free. If unset, it is true while
    --quota-auto-compact is on, as on a self-managing member; otherwise it is false.
    """
    slow_disk_leader_transfer: bool
    avoid_leadership: bool
    auto_defrag_threshold: int
    """
    Defragment after a compaction if this percentage of the database is free. 0 disables this, and also
    keeps --quota-auto-compact from defragmenting to make space. If unset, a member defragments by
    itself only while --quota-auto-compact is on, as on a self-managing member: to make space, or when
    half of the file stays free.
    """
    checksum_verify_interval: str | timedelta
    """
    Interval at which the member verifies its database's checksum in the background. If unset, it is 24h
    for a self-managing member, serve() and twistedetcd run; otherwise it is off.
    """
    corrupt_check_time: str | timedelta
    compact_hash_check_time: str | timedelta
    backend: str
    wal: str
    applier: str
    bootstrap_defrag_threshold_megabytes: int
    advertise_etcd_version: str
    peer_transport: str
    fsync_in: str
    auto_compaction_retention: str
    """
    History that automatic compaction keeps: a duration such as 8h, or a number of revisions (see
    --auto-compaction-mode). 0 disables it, and also turns off an unset --quota-auto-compact. If unset,
    nothing is compacted on a schedule, but a self-managing member, serve() and twistedetcd run still
    compact when the quota is nearly used.
    """
    auto_compaction_mode: str
    compaction_batch_limit: int
    compaction_sleep_interval: str | timedelta
    backup_to: str | PathLike[str]
    backup_interval: str | timedelta
    backup_keep: int
    backup_key_file: str | PathLike[str]
    restore_if_empty: bool | int | str
    feature_gates: str | Iterable[str]
    force_new_cluster: bool
    unsafe_no_fsync: bool
