#!/bin/bash
# Run a setup script in new namespaces and child cgroups, without a route out and with read-only kernel settings.
# Prints "ready" after the setup. When standard input closes, kills all that it started, and removes the cgroups.
# The current directory must be empty, and receives all files.
#   sandbox.sh TOOLS SCRIPT [ARGUMENT...]
set -eu

if [ $$ != 1 ]; then
    groups=()
    remove_groups() {
        for group in "${groups[@]}"; do
            # A cgroup is busy until the kernel has reaped its last process.
            for _ in $(seq 300); do find "$group" -depth -type d -delete 2> /dev/null && continue 2; sleep 0.2; done
            echo "could not remove $group" >&2
            failed=1
        done
        [ -z "${failed:-}" ] || exit 1
    }
    trap remove_groups EXIT
    trap 'exit 1' INT TERM
    while IFS=: read -r _ name path; do
        name=${name#name=}
        group=/sys/fs/cgroup/${name:-unified}${path%/}/twistedetcd-test-$$
        mkdir "$group"
        groups+=("$group")
        case ,$name, in
            ,cpuset,) for file in cpuset.{cpus,mems}; do cat "$group/../$file" > "$group/$file"; done ;;
            # By default, dozens of processes would share the CPU weight of one.
            *,cpu,*) echo 4096 > "$group/cpu.shares" ;;
            ,memory,) echo 4G > "$group/memory.limit_in_bytes" ;;
        esac
    done < /proc/self/cgroup
    (
        for group in "${groups[@]}"; do echo $BASHPID > "$group/cgroup.procs"; done
        echo $BASHPID > pid
        exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc "$0" "$@"
    )
    exit
fi

mount -t sysfs sysfs /sys
mount -t tmpfs cgroups /sys/fs/cgroup
while IFS=: read -r _ name _; do
    directory=${name#name=}
    directory=/sys/fs/cgroup/${directory:-unified}
    mkdir "$directory"
    case $name in
        '') mount -t cgroup2 cgroup2 "$directory" ;;
        name=*) mount -t cgroup -o "none,$name" cgroup "$directory" ;;
        *) mount -t cgroup -o "$name" cgroup "$directory" ;;
    esac
done < /proc/self/cgroup
mount -o remount,bind,ro /sys
for part in vm kernel fs; do mount --bind -o ro /proc/sys/$part /proc/sys/$part; done

mkdir etc etc-work lib log
mount -t overlay tools -o "lowerdir=$1/usr:/usr" /usr
mount -t overlay etc -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/etc-work" /etc
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs run /run
# Some programs put their sockets into /tmp. The checkout may be there too, and must stay visible.
checkout=$(realpath "$(dirname "$0")/../..")
mkdir /run/tmp
mount -t tmpfs tmp /run/tmp
[[ $checkout != /tmp/* ]] || mount --rbind --mkdir "$checkout" "/run$checkout"
mount --move /run/tmp /tmp
cd "$PWD"
rm -f /etc/resolv.conf /etc/hosts
echo 127.0.0.1 localhost > /etc/hosts
ip link set lo up

# For the setup script.
start() { "$@" > "log/$(basename "$1").log" 2>&1 & }
wait_for() {
    for _ in $(seq 600); do "$@" > log/wait.log 2>&1 && return; sleep 0.5; done
    echo "timed out: $*" >&2
    exit 1
}
script=$2
shift 2
. "$script" < /dev/null >&2
echo ready
read -r _ || true
