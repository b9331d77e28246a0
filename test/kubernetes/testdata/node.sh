#!/usr/bin/env bash
# Boots a real one-node Kubernetes, to test the image and docs/kubernetes.md. Run it as root.
# On the PATH it needs kube-apiserver, kube-controller-manager, kube-scheduler, kube-proxy, kubelet, kubectl, coredns, etcd,
# containerd, ctr, runc, busybox, iptables, ip and openssl; and the CNI plugins in $CNI_PATH.
#
#   export KUBE_DIR=$(mktemp -d)
#   node.sh up                              a new, empty cluster
#   node.sh load cleat-VERSION-image.tar    an archive that "docker load" reads; nothing can be pulled
#   node.sh exec kubectl get pods           runs a command on the node, where pods, services and their names are reachable
#   node.sh down                            stops everything; the logs and volumes stay in $KUBE_DIR/node
#
# The node has its own network, mount, PID, IPC, UTS and cgroup namespaces, and no route out. Its cgroups are children of the
# caller's. It sees /sys and all of /proc/sys but the network part read-only, so it changes no setting of the machine.
# Volumes are directories without a size limit.
# It was tested with Kubernetes 1.34 and containerd 1.6, and supports only cgroup v1.
set -euo pipefail
SELF=$(readlink -f "$0")
D=$(readlink -f "${KUBE_DIR:?name a directory for the node}")/node
NODE=10.88.0.1 PODS=10.88.0.0/24 SERVICES=10.96.0.0/24
VOLUMES=${KUBE_VOLUMES:-20} # Each is used once.
export KUBECONFIG=$D/kubeconfig KUBECACHEDIR=$D/cache

die() { echo "node.sh: $*" >&2; exit 1; }

await() {
	local end=$((SECONDS + 240))
	until "$@" >/dev/null 2>&1; do
		[ $SECONDS -lt $end ] || die "timed out: $*; see $D/log"
		sleep 1
	done
}

# configure writes one certificate and one token, which all components share, and their configuration files.
configure() {
	local token
	token=$(openssl rand -hex 16)
	echo "$token,admin,admin,system:masters" >tokens
	openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=node -keyout key.pem -out cert.pem \
		-addext "subjectAltName=IP:$NODE,IP:${SERVICES%.*}.1" 2>/dev/null
	cat >kubeconfig <<-END
		{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		 "clusters": [{"name": "test", "cluster": {"server": "https://$NODE:6443", "certificate-authority": "$D/cert.pem"}}],
		 "users": [{"name": "test", "user": {"token": "$token"}}],
		 "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}
	END
	chmod 600 tokens kubeconfig
	cat >containerd.toml <<-END
		version = 2
		disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "pause:local"
		disable_apparmor = true
		restrict_oom_score_adj = true # Pods get no better protection from the OOM killer than the caller.
		cni = { bin_dir = "${CNI_PATH:-/usr/lib/cni}", conf_dir = "$D/cni" }
	END
	cat >cni/pods.conflist <<-END
		{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "hairpinMode": true,
		 "ipam": {"type": "host-local", "subnet": "$PODS", "routes": [{"dst": "$SERVICES", "gw": "$NODE"}]}}]}
	END
	cat >kubelet.yaml <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		featureGates: { KubeletInUserNamespace: true } # Tolerates missing privileges.
		authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
		authorization: { mode: AlwaysAllow }
		clusterDNS: [$NODE]
		clusterDomain: cluster.local
		resolvConf: ""
		oomScoreAdj: $(cat /proc/self/oom_score_adj)
		failSwapOn: false
		syncFrequency: 10s # Mounted ConfigMaps and Secrets change sooner than with the default of a minute.
		imageGCHighThresholdPercent: 100 # A deleted image could not be pulled again.
		evictionHard: { nodefs.available: "0%" }
	END
	# As in many real clusters, an answer can be 30 seconds old.
	cat >Corefile <<-END
		. {
		  bind $NODE
		  kubernetes cluster.local {
		    kubeconfig $KUBECONFIG test
		    ttl 30
		  }
		  template ANY ANY . {
		    match ^[^.]*(\.[^.]*)?\.$
		    rcode NXDOMAIN
		    fallthrough
		  }
		  cache 30
		}
	END
	printf 'nameserver %s\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n' $NODE >resolv.conf
}

# cgroups creates a child of the caller's cgroup in each hierarchy, and prints their paths.
cgroups() {
	local list path dir
	while IFS=: read -r _ list path; do
		list=${list#name=}
		dir=/sys/fs/cgroup/${list:-unified}${path%/}/cleat-kube-$$
		mkdir "$dir" && echo "$dir"
		[ "$list" != cpuset ] || { cat "$dir/../cpuset.cpus" >"$dir/cpuset.cpus" && cat "$dir/../cpuset.mems" >"$dir/cpuset.mems"; }
	done </proc/self/cgroup
}

# isolate gives the new namespaces their mounts and network.
isolate() {
	local list dir setting
	hostname node
	mount -t sysfs -o ro sysfs /sys
	mount -t tmpfs tmpfs /sys/fs/cgroup
	while IFS=: read -r _ list _; do
		dir=${list#name=} dir=/sys/fs/cgroup/${dir:-unified}
		mkdir "$dir"
		case $list in
		"") mount -t cgroup2 cgroup2 "$dir" ;;
		name=*) mount -t cgroup -o "none,$list" cgroup "$dir" ;;
		*) mount -t cgroup -o "$list" cgroup "$dir" ;;
		esac
	done </proc/self/cgroup
	mount --bind /proc/sys /proc/sys
	mount --bind /proc/sys/net /proc/sys/net
	mount -o remount,bind,ro /proc/sys
	# The kubelet insists on these values. It reads them from plain files, and the kernel keeps its own.
	for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
		echo "${setting#*=}" >"lib/${setting#*/}"
		mount --bind -o ro "lib/${setting#*/}" "/proc/sys/${setting%=*}"
	done
	mount --bind /dev/null /dev/kmsg
	mount --bind resolv.conf /etc/resolv.conf
	mount -t tmpfs tmpfs /run
	mount --bind lib /var/lib
	mount --bind log /var/log
	mount --make-rshared / # Only among the node's own mounts, because unshare has made them private.
	ip link set lo up
	ip link add pods address 02:00:00:00:00:01 up type bridge
	ip address add $NODE/24 dev pods
	ip route add $SERVICES dev pods
	echo 1 >/proc/sys/net/ipv4/ip_forward
}

start() { "$@" >"log/$1.log" 2>&1 & }

# boot is process 1 of the node. When it ends, so do all of the node's processes, mounts and links.
boot() {
	[ $$ = 1 ] || die 'use "up"'
	isolate
	start containerd --config containerd.toml
	start etcd --data-dir /run/etcd --unsafe-no-fsync --log-level warn \
		--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
	start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $NODE --bind-address $NODE \
		--tls-cert-file cert.pem --tls-private-key-file key.pem --token-auth-file tokens --authorization-mode RBAC \
		--service-account-key-file key.pem --service-account-signing-key-file key.pem --service-account-issuer test \
		--service-cluster-ip-range $SERVICES --kubelet-preferred-address-types InternalIP
	touch booted
	await kubectl get --raw /readyz
	start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
		--service-account-private-key-file key.pem --root-ca-file cert.pem --flex-volume-plugin-dir /var/lib/flex
	start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
	start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip $NODE --volume-plugin-dir /var/lib/flex
	start coredns -conf Corefile
	await kubectl get node node
	start kube-proxy --kubeconfig kubeconfig --cluster-cidr $PODS --oom-score-adj "$(cat /proc/self/oom_score_adj)" \
		--conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
	wait
}

# volumes prints a default storage class and its volumes. Like a new ext4 disk, each belongs to root and has a lost+found.
volumes() {
	local i
	echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": true,
		"metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}'
	for i in $(seq "$VOLUMES"); do
		mkdir -p "volumes/v$i" && mkdir -m 700 "volumes/v$i/lost+found"
		cat <<-END
			{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v$i"}, "spec": {
			 "storageClassName": "local", "capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "$D/volumes/v$i"},
			 "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}}}
		END
	done
}

up() {
	local dir
	[ ! -e "$D/cgroups" ] || die 'run "down" first'
	[ -d /sys/fs/cgroup/memory ] || die "this machine does not use cgroup v1"
	rm -rf "$D" && mkdir -p "$D"/{cni,lib,log} && cd "$D"
	configure
	cgroups >cgroups
	(
		while read -r dir; do echo $BASHPID >"$dir/cgroup.procs"; done <cgroups
		echo $BASHPID >pid
		exec setsid env -i PATH="$PATH" KUBE_DIR="${D%/*}" unshare --net --mount-proc --pid --ipc --uts --cgroup --kill-child "$SELF" boot
	) </dev/null >log/boot.log 2>&1 &
	await test -e booted
	await run ctr version
	"${SELF%/*}/pack.sh" pause:local pause.tar '["sleep", "inf"]'
	load pause.tar
	await run kubectl get serviceaccount default
	volumes | run kubectl create -f - >/dev/null
	await run kubectl wait --for condition=Ready node/node
	await run getent hosts kubernetes
	echo "Kubernetes is ready after $SECONDS s"
}

init_pid() { pgrep --parent "$(cat "$D/pid")"; }

run() {
	local pid
	pid=$(init_pid) && nsenter --target "$pid" --net --mount --pid --uts --ipc env -C "$PWD" no_proxy='*' NO_PROXY='*' "$@"
}

load() { run ctr --namespace k8s.io images import - <"$1" >/dev/null; }

down() {
	local dir pid
	[ -e "$D/cgroups" ] || return 0
	if pid=$(init_pid) && grep -q cleat-kube- "/proc/$pid/cgroup"; then kill -KILL "$pid"; fi
	while read -r dir; do [ ! -d "$dir" ] || await find "$dir" -depth -type d -delete; done <"$D/cgroups"
	rm -rf "$D"/{cgroups,pid,lib}
}

case ${1:-} in
up | load | down | boot) "$@" ;;
exec) run "${@:2}" ;;
*) sed -n '2,15s/^# \?//p' "$SELF"; exit 2 ;;
esac
