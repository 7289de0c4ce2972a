#!/bin/bash
# control.sh CACHE WORK runs the control plane in the lab's hub. The hub also resolves and translates
# the addresses of Services for all nodes, because user-mode kernels cannot run kube-proxy.
set -eu
cache=$1 hub=10.94.0.254
cd "$2"
PATH=$cache/kubernetes/bin:$PATH
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.crt -subj /CN=api -addext subjectAltName=IP:$hub,IP:10.96.0.1
openssl genrsa -out accounts.key 2048
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens
cat >kubeconfig <<YAML
apiVersion: v1
kind: Config
current-context: lab
contexts: [{name: lab, context: {cluster: lab, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters: [{name: lab, cluster: {server: "https://$hub:6443", certificate-authority-data: $(base64 -w0 api.crt)}}]
YAML
printf '. {\nbind %s\nkubernetes cluster.local {\nkubeconfig kubeconfig lab\n}\n}\n' $hub >Corefile
sysctl -qe net.bridge.bridge-nf-call-iptables=0 net.ipv4.ip_forward=1 net.ipv4.conf.{all,br0}.send_redirects=0 # of this namespace
ip route add 10.96.0.0/24 dev br0
for n in 21 22 23 51 52; do ip route add 10.97.$n.0/24 via 10.94.0.$n; done

run() { "$@" >"${1##*/}.log" 2>&1 & }
run "$cache/kubernetes-root/usr/bin/etcd" --data-dir etcd --unsafe-no-fsync
run kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $hub --tls-cert-file api.crt --tls-private-key-file api.key \
	--token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 --allow-privileged --kubelet-preferred-address-types InternalIP \
	--service-account-issuer https://api --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
until bin/kubectl get --raw /readyz; do sleep 1; done
run kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --kube-api-qps 200 --kube-api-burst 400 \
	--service-account-private-key-file accounts.key --root-ca-file api.crt --flex-volume-plugin-dir flex
run kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
run coredns
until bin/kubectl get node server1 && bin/kubectl get volumesnapshots; do sleep 2; done
run kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --hostname-override server1 --masquerade-all --oom-score-adj 0 \
	--conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
run "$cache/kubernetes-images/snapshot-controller" --kubeconfig kubeconfig
wait
