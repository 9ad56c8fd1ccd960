# Set up a Kubernetes node in sandbox.sh: containerd, the control plane, a kubelet, kube-proxy and CoreDNS.
# The arguments are the etcd that stores the API server's objects, and the archives of the images.
etcd=$1
shift

hostname node
mount --make-rshared /
[ ! -d /usr/libexec ] || mount -t tmpfs plugins /usr/libexec
# The kubelet insists on these machine-wide settings, so it is shown files that have them.
for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
    kernel/keys/root_max{keys=1000000,bytes=25000000}; do
    file=/run/${setting//\//.}
    echo "${setting#*=}" > "$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
ip link add cni0 up type bridge
ip address add 10.88.0.1/24 dev cni0
ip route add 10.96.0.0/24 dev cni0
echo nameserver 10.88.0.1 > /etc/resolv.conf

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:10.88.0.1 -keyout api.key -out api.crt
echo secret,admin,1,system:masters > tokens
mkdir .kube cni
config=$PWD/.kube/config
cat > "$config" << END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test, namespace: store}}]
clusters: [{name: test, cluster: {server: "https://10.88.0.1:6443", certificate-authority: "$PWD/api.crt"}}]
users: [{name: test, user: {token: secret}}]
END
chmod 600 "$config"
cat > cni/10.conflist << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/24", "gateway": "10.88.0.1"}]]}}]}
END
cat > containerd.toml << END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
oomScoreAdj: 0
failSwapOn: false
resolvConf: ""
clusterDNS: [10.88.0.1]
clusterDomain: cluster.local
evictionHard: {nodefs.available: 1Gi}
imageGCHighThresholdPercent: 100
END
# The records are cached as in a kubeadm cluster.
cat > Corefile << END
.:53 {
    bind 10.88.0.1
    errors
    kubernetes cluster.local in-addr.arpa {
        kubeconfig $config
        ttl 30
    }
    cache 30
}
END

start "$etcd" --data-dir=store --unsafe-no-fsync
start containerd --config=containerd.toml
start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --{bind,advertise}-address=10.88.0.1 \
    --tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens \
    --service-account-issuer=test --service-account-{,signing-}key-file=api.key \
    --service-cluster-ip-range=10.96.0.0/24 --kubelet-preferred-address-types=InternalIP
wait_for ctr version
for image; do ctr --namespace=k8s.io images import "$image"; done
wait_for kubectl get --raw=/readyz
start kube-controller-manager --kubeconfig="$config" --leader-elect=false --secure-port=0 \
    --root-ca-file=api.crt --service-account-private-key-file=api.key --pvclaimbinder-sync-period=2s
start kube-scheduler --kubeconfig="$config" --leader-elect=false --secure-port=0
start kubelet --kubeconfig="$config" --config=kubelet.yaml --node-ip=10.88.0.1
start kube-proxy --kubeconfig="$config" --cluster-cidr=10.88.0.0/24 --oom-score-adj=0 \
    --conntrack-max-per-core=0 --conntrack-tcp-timeout-{established,close-wait}=0
start coredns -conf Corefile

# Local volumes get the pod's fsGroup, as block devices do. None is used twice.
volume() {
    mkdir -p "volumes/$1"
    cat << END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  storageClassName: local
  capacity: {storage: 10Gi}
  accessModes: [$2]
  local: {path: "$PWD/volumes/$1"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
}
{
    cat << END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for n in $(seq 30); do volume "data-$n" ReadWriteOnce; done
    for n in $(seq 3); do volume "shared-$n" ReadWriteMany; done
} | kubectl create --filename=-
kubectl create namespace store
kubectl label namespace store pod-security.kubernetes.io/enforce=restricted
wait_for kubectl wait --for=condition=Ready node/node
