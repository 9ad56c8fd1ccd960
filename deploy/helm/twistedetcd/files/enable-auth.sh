# Succeeds once the member serves and authentication is enabled. Several pods may run this at once.
set -eu
status=$(etcdctl auth status 2>&1) || true
case $status in
    *'Status: false'*) ;;
    # Once it is enabled, only root may ask. Not logging in keeps the pods starting after root's password has changed.
    *'Status: true'* | *'etcdserver: user name'* | *'etcdserver: permission denied'* | *'etcdserver: authentication failed'*) exit 0 ;;
    *) echo "$status"; exit 1 ;;
esac
case $ROOT_PASSWORD in
    '' | *[[:space:]]*) echo "the root password is empty or contains white space, such as a final newline; correct the secret, and delete the pod"; exit 1 ;;
esac
printf '%s\n' "$ROOT_PASSWORD" | etcdctl user add root --interactive=false ||
    printf '%s\n' "$ROOT_PASSWORD" | etcdctl user passwd root --interactive=false
etcdctl user grant-role root root
etcdctl auth enable
