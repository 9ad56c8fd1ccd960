# Start Docker's engine in sandbox.sh, with a base image whose apt and pip use a package mirror in the sandbox.
# The arguments are the Compose plugin, the archive of the base's root file system, the mirror's directory, and
# Docker's unpacked packages.
gateway=172.17.0.1

# Only this sandbox gets Docker's containerd. The kubelet keeps the one in the tools.
mount -t overlay docker -o "lowerdir=$4/usr:/usr" /usr
mount --make-rshared /
# The engine writes to /opt. The checkout may be there, so it is overlaid instead of hidden.
mkdir opt opt-work
mount -t overlay opt -o "lowerdir=/opt,upperdir=$PWD/opt,workdir=$PWD/opt-work" /opt
# Without a name server, the engine would give its containers a public one. This one refuses all queries.
echo "nameserver $gateway" > /etc/resolv.conf
mkdir -p .docker/cli-plugins
ln -s "$1" .docker/cli-plugins/

start dockerd --bip=$gateway/16
wait_for docker info
start python3 -m http.server --bind=$gateway --directory="$3" 3142

mkdir base
tar --extract --file="$2" --directory=base
echo "deb [trusted=yes] http://$gateway:3142/debian ./" > base/etc/apt/sources.list
cat > base/etc/pip.conf << END
[global]
no-index = true
find-links = http://$gateway:3142/python/
trusted-host = $gateway
END
tar --create --directory=base . | docker import --change='CMD ["python3"]' - python:3.14-slim-trixie
