# Runs a single-machine Kubernetes in user, network, mount and PID namespaces, with no route out. Sourced after shell.sh.
#
# The user namespace is essential: as real root, the kubelet would set global sysctls. Outside its directory $K, this creates
# only one cgroup.
# shellcheck shell=bash

kubernetes_cache=${target:?}/tools/kubernetes

# Downloads the programs, and builds the base layer of the Dockerfile's last stage.
kubernetes_install() (
  [[ ! -f $kubernetes_cache/base.tar ]] || exit 0
  apt_install nftables iproute2 openssl procps
  rm -rf "$kubernetes_cache"
  apt_unpack "$kubernetes_cache/deb" containerd runc containernetworking-plugins debootstrap
  cd "$kubernetes_cache" || exit
  conda_install "$PWD/env" kubernetes-{server,node,client}=1.34.3 etcd coredns
  DEBOOTSTRAP_DIR=$PWD/deb/usr/share/debootstrap unshare --mount deb/usr/sbin/debootstrap \
    --variant=minbase --include=libssl3,rclone,ca-certificates bookworm base >base.log
  chroot base sh -c 'apt-get clean; useradd --system --uid 999 --home-dir /data coreslot; install -d -o coreslot /data'
  tar -cf base.part -C base --exclude='./dev/*' --exclude='./var/lib/apt/lists/*' .
  mv base.part base.tar
)

# on_machine COMMAND...: runs a command in all the namespaces.
on_machine() (
  echo $BASHPID >"$cgroup/init/cgroup.procs"
  exec nsenter -a -t "$init" env -i -C "$K/state" K="$K" HOME="$K/state" KUBECONFIG="$K/state/config" \
    PATH="$K/env/bin:$K/deb/usr/bin:/usr/sbin:/usr/bin" "$@"
)

# Sets $K, $cgroup and $init, the PID of the namespaces' first process.
kubernetes_start() {
  local holder
  K=$(mktemp -d /var/tmp/kubernetes.XXXXXX)
  chmod 755 "$K"
  cp -al "$kubernetes_cache"/{env,deb} "$K" 2>/dev/null || cp -a "$kubernetes_cache"/{env,deb} "$K"
  cgroup=$(findmnt -nft cgroup2 -o TARGET)/${K##*/}
  mkdir -p "$cgroup/init" "$K/state"
  chown -R 200000:200000 "$cgroup" "$K/state"
  unshare --user sleep 10 &
  holder=$!
  wait_for 5 test ! /proc/$holder/ns/user -ef /proc/self/ns/user
  echo '0 200000 65536' | tee /proc/$holder/{uid,gid}_map >/dev/null
  (
    echo $BASHPID >"$cgroup/cgroup.procs"
    exec env -i nsenter -U -t $holder unshare -nmpiuCf --mount-proc bash -c 'while :; do sleep 999; done'
  ) &>"$K/init.log" &
  wait_for 5 pgrep -P $! >/dev/null
  init=$(pgrep -P $!)
  wait_for 5 pgrep -P "$init" >/dev/null
  on_machine bash -ec "$(declare -f kubernetes_configure kubernetes_boot); kubernetes_configure; kubernetes_boot"
}

# Killing the first process ends every pod, mount and interface.
kubernetes_stop() {
  [[ -z ${init:-} ]] || kill -9 "$init"
  [[ -z ${cgroup:-} ]] || wait_for 30 find "$cgroup" -depth -type d -delete 2>/dev/null
  [[ -z ${K:-} ]] || rm -rf "$K"
}

kubernetes_configure() {
  local token
  hostname node
  mkdir lib log cni
  printf 'nameserver 10.0.0.1\nsearch default.svc.cluster.local cluster.local\noptions ndots:5\n' >resolv.conf
  mount -B resolv.conf /etc/resolv.conf
  mount -B lib /var/lib
  mount -B log /var/log
  mount -t tmpfs run /run
  mount -t sysfs sys /sys
  mount -t cgroup2 cgroup /sys/fs/cgroup
  mount --make-rshared /
  ip -batch - <<<$'link set lo up\nlink add node up type bridge\naddr add 10.0.0.1/24 dev node\nroute add 10.96.0.0/16 dev node'
  openssl genrsa -out sa.key 2048
  # The API server's certificate comes from an intermediate CA, as on RKE2.
  issue() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" "${@:2}"; }
  issue root 2>/dev/null
  issue intermediate -CA root.crt -CAkey root.key 2>/dev/null
  issue api -CA intermediate.crt -CAkey intermediate.key -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=IP:10.0.0.1,IP:10.96.0.1 2>/dev/null
  cat intermediate.crt >>api.crt
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" >tokens
  cat >config <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 clusters: [{name: c, cluster: {server: "https://10.0.0.1:6443", insecure-skip-tls-verify: true}}],
 users: [{name: u, user: {token: "$token"}}]}
END
  chmod 600 config tokens
  cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
  cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {bin_dir = "$K/deb/usr/lib/cni", conf_dir = "$PWD/cni"}
END
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%}
volumePluginDir: $PWD/plugins
clusterDNS: [10.0.0.1]
clusterDomain: cluster.local
resolvConf: ""
syncFrequency: 5s
END
  # Like many clusters, this one caches its own names.
  printf '. {\nbind 10.0.0.1\nkubernetes cluster.local {\nkubeconfig config c\nttl 30\n}\ncache 30\n}\n' >Corefile
}

kubernetes_boot() {
  local number
  run() { setsid "$@" &>"$1.log" </dev/null & }
  run etcd --data-dir /run/etcd
  run containerd -c containerd.toml
  run kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.1 --token-auth-file tokens \
    --tls-cert-file api.crt --tls-private-key-file api.key \
    --service-account-{key,signing-key}-file=sa.key --service-account-issuer local --service-cluster-ip-range 10.96.0.0/16 \
    --kubelet-preferred-address-types InternalIP --feature-gates PodTopologyLabelsAdmission=true --authorization-mode RBAC
  timeout 180 sh -c 'until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 2; done'
  run kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 --flex-volume-plugin-dir plugins \
    --root-ca-file root.crt
  run kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
  run kubelet --kubeconfig config --config kubelet.yaml --node-ip 10.0.0.1 --node-labels topology.kubernetes.io/zone=a
  run kube-proxy --kubeconfig config --proxy-mode nftables --conntrack-max-per-core 0 --conntrack-tcp-timeout-{established,close-wait}=0s
  run coredns
  for number in {1..99}; do
    mkdir "/var/lib/pv$number"
    echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: pv$number}, spec: {capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce],
 local: {path: /var/lib/pv$number}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}"
  done | kubectl create -f - >/dev/null
}

# kubernetes_import BINARY TAG...: creates the image pause:1, and images coreslot:TAG that imitate the Dockerfile's.
kubernetes_import() (
  mkdir -p "$K/image/own/usr/local/bin"
  strip -o "$K/image/own/usr/local/bin/coreslot" "$1"
  cd "$K/image" || exit
  cp "${root:?}"/tuning/container/* own/usr/local/bin
  tar -cf own.tar -C own usr
  ln -sf "$kubernetes_cache/base.tar" .
  import() {
    local ids
    ids=$(sha256sum "${@:3}" | awk '{print "\"sha256:" $1 "\""}' | paste -sd,)
    echo '{"architecture":"'"$(dpkg --print-architecture)"'","os":"linux","config":'"$2"',"rootfs":{"type":"layers","diff_ids":['"$ids"']}}' >config.json
    echo '[{"Config":"config.json","RepoTags":['"$1"'],"Layers":['"$(printf '"%s"\n' "${@:3}" | paste -sd,)"']}]' >manifest.json
    tar -ch manifest.json config.json "${@:3}" | on_machine ctr -n k8s.io images import - >/dev/null
  }
  import '"pause:1"' '{"Entrypoint":["/bin/sleep","infinity"]}' base.tar
  import "$(printf '"coreslot:%s"\n' "${@:2}" | paste -sd,)" \
    '{"User":"999","WorkingDir":"/data","Entrypoint":["coreslot-entrypoint"],"Env":["PATH=/usr/local/bin:/usr/bin"]}' base.tar own.tar
)

# kubernetes_client COMMAND...: runs a command in the machine's network, with kubectl.
kubernetes_client() {
  nsenter --net -t "$init" env KUBECONFIG="$K/state/config" KUBECACHEDIR="$K/cache" MACHINE="$K/state" PATH="$PATH:$K/env/bin" "$@"
}
