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
install() { helm upgrade --install holdfast "$chart" -n holdfast --create-namespace --set image.registry=r "$@"; }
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

# A rollout must not stop a second server pod. There is no kubelet, so this script reports readiness.
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --use-service-account-credentials \
	--controllers statefulset,disruption >controllers.log 2>&1 &
server() { kubectl -n holdfast "$@"; }
uid() { server get pod "holdfast-$1" -o 'jsonpath={.metadata.uid}'; }
ready() {
	local condition='{"type": "Ready", "status": "'$2'", "lastTransitionTime": "2000-01-01T00:00:00Z"}'
	await server patch pod "holdfast-$1" --subresource status -p '{"status": {"phase": "Running", "conditions": ['"$condition"']}}'
}
healthy() { [ "$(server get pdb holdfast -o 'jsonpath={.status.currentHealthy}')" = "$1" ]; }
replaced() { local now && now=$(uid "$1") && [ "$now" != "$2" ]; }
held_back() { server get events | grep "holdfast-$1.*another server pod is not ready"; }
held_back_or_replaced() { held_back "$1" || replaced "$@"; }

# The policy must still follow the budget after a reinstallation, and after it was turned off.
helm uninstall holdfast -n holdfast
server delete pods --all
kubectl -n default delete pods --all # some may have been made before the policy took effect
install --set 'admissionPolicy.exemptNamespaces={kube-system,monitoring}'
ready 0 False
ready 1 True
ready 2 True
await healthy 2
install --reuse-values --set server.upgradeWhileDegraded=true
ready 0 True
install --reuse-values --set server.upgradeWhileDegraded=false
await healthy 3
ready 0 False
await healthy 2

# The API server takes a moment to notice that the policy has changed.
refuses_deletion() {
	server delete pod holdfast-2 --dry-run=server --as system:serviceaccount:kube-system:statefulset-controller 2>&1 |
		grep 'another server pod is not ready'
}
await refuses_deletion

first=$(uid 0) second=$(uid 1) third=$(uid 2)
server rollout restart statefulset holdfast
await held_back_or_replaced 2 "$third"
[ "$(uid 2)" = "$third" ]
ready 0 True
await replaced 2 "$third"

# A pod fails in the middle of the rollout. Deleting it by hand gives it the new settings.
ready 0 False
await healthy 1
ready 2 True
await held_back_or_replaced 1 "$second"
[ "$(uid 1)" = "$second" ]
server delete pod holdfast-0 --wait=false
await replaced 0 "$first"
ready 0 True
await replaced 1 "$second"
ready 1 True

# A rollout whose first pod never gets ready can be undone.
await healthy 3
third=$(uid 2)
server rollout restart statefulset holdfast
await replaced 2 "$third"
third=$(uid 2)
await healthy 2
server rollout undo statefulset holdfast
await replaced 2 "$third"

# The servers can be stopped on purpose while one of them is down.
gone() { [ -z "$(server get pods -o name)" ]; }
server scale statefulset holdfast --replicas 0
await gone
