#!/bin/sh
# Run a build command with the unpacked Debian packages in TOOLS laid over /usr.
# What it writes to /var/lib and /var/cache is discarded.
#   with_tools.sh TOOLS COMMAND...
exec unshare --mount --pid --fork --kill-child --mount-proc sh -ec '
    mount -t overlay tools -o "lowerdir=$1/usr:/usr" /usr
    mount -t tmpfs private /var/lib
    mount -t tmpfs private /var/cache
    # buildah refuses to work without a signature policy.
    export HOME=/var/cache/home
    install -D "$1/etc/containers/policy.json" $HOME/.config/containers/policy.json
    shift
    exec "$@"' - "$@"
