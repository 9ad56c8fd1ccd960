# Boot hosts with systemd in sandbox.sh: m1 to m3 at 10.0.0.1 to 10.0.0.3, and the operator's at 10.0.0.4.
# All see the directory "shared" as /shared. An S3 server listens on 10.0.0.254:9000.
# The argument is their root file system, which stays unchanged.
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link add br0 up type bridge
ip address add 10.0.0.254/24 dev br0

mkdir shared s3
MINIO_ROOT_USER=test MINIO_ROOT_PASSWORD=password MINIO_UPDATE=off MINIO_BROWSER=off \
    start minio server --address=10.0.0.254:9000 s3

hosts=(m1 m2 m3 operator)
n=0
for host in "${hosts[@]}"; do
    n=$((n + 1))
    mkdir -p "$host"/{upper,work,root} "/sys/fs/cgroup/$host"
    mount -t overlay root -o "lowerdir=$1,upperdir=$host/upper,workdir=$host/work" "$host/root"
    echo "$host" > "$host/root/etc/hostname"
    echo "127.0.0.1 localhost $host" > "$host/root/etc/hosts"
    ip netns add "$host"
    ip link add "port$n" up master br0 type veth peer name eth0 netns "$host"
    ip -n "$host" address add "10.0.0.$n/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    (
        echo $BASHPID > "/sys/fs/cgroup/$host/cgroup.procs"
        exec systemd-nspawn --boot --directory="$host/root" --machine="$host" --register=no --keep-unit \
            --network-namespace-path="/run/netns/$host" --bind="$PWD/shared:/shared" \
            --resolv-conf=off --link-journal=no --console=passive
    ) > "log/$host.log" 2>&1 &
done

# `./on HOST COMMAND...` runs a command on a host.
cat > on << 'END'
#!/bin/sh
init=$(head -1 "/sys/fs/cgroup/$1/payload/init.scope/cgroup.procs") || exit
shift
exec nsenter --all --target="$init" env --ignore-environment HOME=/root PATH=/usr/sbin:/usr/bin:/opt/twistedetcd/bin "$@"
END
chmod +x on
for host in "${hosts[@]}"; do wait_for ./on "$host" systemctl is-active multi-user.target; done
