#!/bin/bash
# node.sh CACHE WORK NAME NUMBER is process 1 of a Kubernetes node at 10.94.0.NUMBER. A "server" runs
# in namespaces on this machine's kernel, which may have no NFS client. A "guest" has a kernel of its
# own, and runs systemd. Port 7000 is a shell for the test.
set -eu
cache=$1 work=$2 name=$3 number=$4
[ $$ = 1 ]
guest=false
[[ $name != guest* ]] || guest=true
! $guest || insmod "$cache"/kernel-sid/usr/lib/uml/modules/*/kernel/fs/overlayfs/overlay.ko

mount -t tmpfs root /mnt
mkdir /mnt/{upper,work,root}
mount -t overlay -o "lowerdir=$cache/kubernetes-root,upperdir=/mnt/upper,workdir=/mnt/work" root /mnt/root
cd /mnt/root
mkdir -p cache lab disks usr/lib/modules etc/cni/net.d var/lib/{containerd,kubelet}
mount --bind -o ro "$cache" cache
mount --bind -o ro "$work" lab
mount --rbind /dev dev
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
for dir in run disks var/lib/{containerd,kubelet}; do mount -t tmpfs -o mode=755 tmpfs $dir; done
$guest || mount --bind "$work/$name" disks
pivot_root . mnt
cd /
export PATH=/usr/sbin:/usr/bin
hash -r
umount -l /mnt

echo "$name" | tee /etc/hostname >/proc/sys/kernel/hostname
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
: >/etc/resolv.conf
echo 1 >/proc/sys/net/ipv4/ip_forward
ip route add default via 10.94.0.254
cat >/etc/cni/net.d/pods.conflist <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.97.$number.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
JSON
cat >/etc/containerd/config.toml <<TOML
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "writer:dev"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni"}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {SystemdCgroup = $guest}
TOML
cat >/etc/kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.94.0.254]
clusterDomain: cluster.local
evictionHard: {memory.available: 10Mi}
imageGCHighThresholdPercent: 100
volumeStatsAggPeriod: 10s
makeIPTablesUtilChains: false
failSwapOn: false
localStorageCapacityIsolation: $guest
enforceNodeAllocatable: []
oomScoreAdj: 0
cgroupsPerQOS: $guest
YAML
images='holdfast holdfast-csi writer sh csi-provisioner csi-resizer csi-snapshotter'
! $guest || images='holdfast holdfast-csi writer sh csi-node-driver-registrar'
cat >/etc/kubelet.sh <<SH
busybox nc -ll -p 7000 -e sh &
for image in $images; do ctr --connect-timeout 60s -n k8s.io images import /cache/kubernetes-images/\${image}_amd64.tar; done
exec /cache/kubernetes/bin/kubelet --config /etc/kubelet.yaml --kubeconfig /lab/kubeconfig --node-ip 10.94.0.$number \
	--node-labels kind=${name%[0-9]},topology.kubernetes.io/zone=zone$((number % 10))
SH

if $guest; then
	mount --bind /cache/kernel-sid/usr/lib/uml/modules /usr/lib/modules
	mount -o remount,rw /sys
	modprobe veth
	{ cat /proc/cpuinfo; echo 'cpu MHz : 2000.0'; } >/etc/cpuinfo # the kubelet insists on a speed
	mount --bind /etc/cpuinfo /proc/cpuinfo
	echo 'cgroupDriver: systemd' >>/etc/kubelet.yaml
	printf '[Unit]\nWants=containerd.service dbus.service\nAfter=containerd.service\n[Service]\nExecStart=sh /etc/kubelet.sh\n' >/etc/systemd/system/kubelet.service
	rm -r /etc/systemd/system/*.wants
	exec /usr/lib/systemd/systemd --unit kubelet.service --show-status=yes
fi

# The kubelet must not change this kernel's settings, so it sees files that have what it wants.
for dir in vm kernel fs; do mount --bind -o ro /proc/sys/$dir /proc/sys/$dir; done
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	file=$(mktemp)
	echo "${setting#*=}" >"$file"
	mount --bind "$file" "/proc/sys/${setting%=*}"
done
echo 'protectKernelDefaults: true' >>/etc/kubelet.yaml
# These are the cgroups that the test has made for this node.
if grep -q '^[1-9]' /proc/self/cgroup; then
	mount -t tmpfs cgroups /sys/fs/cgroup
	for controller in $(awk -F: '$2 && $2 !~ /^name=/ { print $2 }' /proc/self/cgroup); do
		mkdir "/sys/fs/cgroup/$controller"
		mount -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller"
	done
else
	mount -t cgroup2 cgroup /sys/fs/cgroup
	mkdir /sys/fs/cgroup/node
	echo 1 >/sys/fs/cgroup/node/cgroup.procs
fi
mount --make-rshared /
containerd &
sh /etc/kubelet.sh &
wait
