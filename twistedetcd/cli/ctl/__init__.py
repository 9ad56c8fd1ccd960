"""
``twistedetcdctl``: an ``etcdctl``-compatible command-line client for a running cluster.

- ``main``: entry point; ``commands``: the command registry.
- ``globals``: global flags and their environment variables; ``invocation``: the context passed to a command.
- ``process``, ``connecting``, ``discovery``: the reactor and cluster connections.
- ``display``, ``fields``, ``gojson``: output formats; ``keyboard``, ``reading``: interactive input.
- Most other modules define a group of commands, imported on demand through ``commands.MODULE_BY_COMMAND``.

Output, error messages, exit statuses and the order of argument checks match ``etcdctl``, because scripts
depend on them.  Commands reach the cluster through `IChannel`, except for facts that no RPC reports:
``check datascale`` and ``check migration`` also fetch HTTP endpoints, and the latter reads the members'
certificates from TLS handshakes.
"""
