#!/bin/bash
# Checks the chart's policies, in new network and PID namespaces. Usage: policies.sh CACHE WORK
set -eux
chart=$PWD/../../deploy/helm/holdfast
export PATH=$1/kubernetes/bin:$PATH HOME=$2 KUBECONFIG=$2/kubeconfig
cd "$2"
await() { until "$@"; do [ $SECONDS -lt 300 ]; sleep 1; done; }
ip link set lo up
openssl genrsa -out accounts.key 2048
echo test,admin,admin,system:masters >tokens
"$1/kubernetes-root/usr/bin/etcd" >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.94.0.1 --cert-dir . --token-auth-file tokens \
	--service-cluster-ip-range 10.96.0.0/24 --allow-privileged --disable-admission-plugins ServiceAccount \
	--service-account-issuer https://api --service-account-key-file accounts.key --service-account-signing-key-file accounts.key >api.log 2>&1 &
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority apiserver.crt --tls-server-name kubernetes
kubectl config set-credentials test --token test
kubectl config set-context test --cluster test --user test
kubectl config use-context test
await kubectl get --raw /readyz

pod() { echo "{apiVersion: v1, kind: Pod, metadata: {generateName: p}, spec: {containers: [{name: c, image: i}], $2}}" | sed 1i--- | kubectl -n "$1" create -f -; }
refused() { pod "$@" 2>&1 | grep 'could reach all claims'; }
install() { helm upgrade --install holdfast "$chart" -n holdfast --create-namespace --set image.registry=r,server.upgradeWhileDegraded=true "$@"; }
for name in plugin monitoring; do
	kubectl create namespace $name
	pod $name 'hostNetwork: true'
done
kubectl label namespace plugin pod-security.kubernetes.io/enforce=privileged
install 2>&1 | grep 'pods in monitoring have host networking'
install --set 'admissionPolicy.exemptNamespaces={kube-system,monitoring}'
await refused default 'hostNetwork: true'
refused default 'volumes: [{name: a, emptyDir: {}}, {name: v, nfs: {server: localhost, path: /}}]'
refused default 'volumes: [{name: v, csi: {driver: nfs.csi.k8s.io}}]'
pod default ''
pod default 'hostNetwork: false, volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]'
for name in holdfast kube-system plugin monitoring; do pod $name 'hostNetwork: true'; done

ports() { kubectl -n holdfast get networkpolicy holdfast -o 'jsonpath={..port}'; }
[ "$(ports)" = '7423 7422' ]
install --set nfsService.enabled=true --set-json 'networkPolicy.metrics=[],networkPolicy.peers=[{"ipBlock": {"cidr": "10.1.0.0/16"}}]'
[ "$(ports)" = '7423 7420 2049' ]
