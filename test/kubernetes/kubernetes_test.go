//go:build kubernetes

package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab"
)

func TestKubernetes(t *testing.T) {
	c := startCluster(t)
	c.addDisks(servers...)

	// The Prometheus Operator is not installed, so these only make the chart create its objects.
	for _, kind := range []string{"PodMonitor", "PrometheusRule"} {
		c.apply(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
			metadata: {name: %ss.monitoring.coreos.com},
			spec: {group: monitoring.coreos.com, scope: Namespaced, names: {plural: %[1]ss, kind: %s},
			versions: [{name: v1, served: true, storage: true,
				schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`,
			strings.ToLower(kind), kind)
	}

	c.step("Sanity", testSanity)
	c.step("Compose", testCompose)
	c.step("Witness", testWitness)
	c.step("External", testExternal)
	c.step("Chart", func(c cluster) {
		c.helm("install", "holdfast", "")
		c.awaitHealthy("holdfast")
		c.step("Guide", testGuide)
		c.step("Claims", testClaims)
		c.step("Events", testEvents)
		c.step("Failures", testFailures)
		c.step("Recovery", testRecovery)
		c.step("Scale", testScale)
		c.step("Shutdown", testShutdown)
	})
}

// helm installs or upgrades a release, in the namespace of the same name.
func (c cluster) helm(verb, release, flags string) {
	c.Helper()
	c.sh("helm %s %s deploy/helm/holdfast -n %[2]s --create-namespace --wait -f "+
		"test/kubernetes/testdata/values.yaml %s", verb, release, flags)
}

// awaitHealthy waits until a release's status is OK, and returns the pod and node of the leader.
func (c cluster) awaitHealthy(release string) (pod, node string) {
	c.Helper()
	c.until("kubectl -n %s wait --for condition=Ready --timeout 20s pod %[1]s-{0,1,2}", release)
	const command = "kubectl -n %[1]s exec %[1]s-0 -- holdfast status"
	out := c.until(command+" >&2; "+command+" -o json", release)

	var status api.Status
	c.check(json.Unmarshal([]byte(out), &status))
	pod = status.Volumes[0].Leader
	node = c.sh("kubectl -n %s get pod %s -o jsonpath={.spec.nodeName}", release, pod)
	return pod, node
}

// claim returns the manifest of a PersistentVolumeClaim.
func claim(name, class, size, source string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s}, spec: {storageClassName: %s,
		accessModes: [ReadWriteMany], resources: {requests: {storage: %s}}, dataSource: %s }}`,
		name, class, size, source)
}

// bind creates a claim and waits until it is bound. source is a dataSource, or "".
func (c cluster) bind(name, class, size, source string) {
	c.Helper()
	began := time.Now()
	c.apply("%s", claim(name, class, size, source))
	c.sh("kubectl wait --for jsonpath={.status.phase}=Bound --timeout %v pvc/%s", timeout, name)
	c.Logf("| claim %s to bound | %.2f s |", name, time.Since(began).Seconds())
}

const sleeper = `image: "busybox:1.37", args: [-c, sleep 1d]`

// createPod creates a pod that runs as a user and has each claim in a directory of the same name.
func (c cluster) createPod(name, node, container string, claims ...string) {
	var volumes, mounts string
	for _, claim := range claims {
		volumes += fmt.Sprintf("{name: %s, persistentVolumeClaim: {claimName: %[1]s}},", claim)
		mounts += fmt.Sprintf("{name: %s, mountPath: /%[1]s},", claim)
	}

	c.apply(`{apiVersion: v1, kind: Pod, metadata: {name: %s},
		spec: {nodeName: %s, restartPolicy: Never, terminationGracePeriodSeconds: 1,
			securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000},
			volumes: [%s], containers: [{name: main, %s, volumeMounts: [%s]}]}}`,
		name, node, volumes, container, mounts)
}

func (c cluster) startPod(name, node, container string, claims ...string) {
	c.Helper()
	c.createPod(name, node, container, claims...)
	c.sh("kubectl wait --for condition=Ready --timeout %v pod/%s", timeout, name)
}

// expect runs a script in a pod, and checks that its output contains want.
func (c cluster) expect(pod, script, want string) {
	c.Helper()
	if got := c.sh("kubectl exec %s -- sh -c '{ %s; } 2>&1; true'", pod, script); !strings.Contains(got, want) {
		c.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// clear deletes the test's pods, claims and snapshots, and waits until the driver has done so too.
func (c cluster) clear() {
	c.Helper()
	c.sh("kubectl delete deployments,pods,pvc,volumesnapshots --all")
	c.until(`test -z "$(kubectl get pv,volumesnapshotcontents -o name | grep -e pvc- -e snapcontent-)"`)
}

// testSanity runs csi-sanity with the kernel's NFS client.
func testSanity(c cluster) {
	c.Log(c.on(
		"guest1", "cd /cache/kubernetes-images; TMPDIR=/disks LAB_HOLDFAST=$PWD/holdfast ./driver.test -test.run "+
			"TestSanity -kernel -ginkgo.no-color"))
}

// testCompose follows the trial in docs/how-to/use-with-containers.md.
func testCompose(c cluster) {
	c.sh("cp deploy/docker/trial/compose.yaml %s", c.lab.Dir)
	c.Log(c.on("guest1", `cd /lab; modprobe bridge
		systemd-run --unit engine --service-type notify \
			dockerd --data-root /disks/docker --iptables=false --ip6tables=false --bridge none
		docker load -q -i /cache/kubernetes-images/holdfast_amd64.tar
		docker compose --progress quiet up -d
		until docker compose exec -T a holdfast status 2>&1 | grep '^main *safe'; do sleep 2; done
		mount -t nfs -o vers=4.2,addr=172.29.20.250 172.29.20.250:/data /mnt
		echo before >/mnt/file
		docker compose exec -T a holdfast move main --to a
		docker compose --progress quiet kill a
		echo after >>/mnt/file; grep before /mnt/file
		umount /mnt; docker compose --progress quiet down --volumes; systemctl stop engine`))
}

// testGuide follows docs/clouds/run-in-kubernetes.md, including the way out and back in.
func testGuide(kube cluster) {
	const start = `sed 's/^      containers:/      nodeSelector: {kind: guest}\n&/' deploy/kubernetes/two-pods.yaml |
			kubectl apply -f -
		kubectl rollout status deployment/shared --timeout 5m`
	kube.sh(start)
	kube.expect("deployment/shared", "grep -c hello file", "2")

	kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast doctor report - --profile 0 | tar -tz | grep status")
	kube.sh("kubectl -n holdfast get podmonitor/holdfast prometheusrule/holdfast")
	kube.sh("kubectl get --raw /api/v1/namespaces/holdfast/pods/holdfast-0:7422/proxy/metrics | grep " +
		"'^holdfast_clients_served.* 1'")
	kube.sh("kubectl get --raw /api/v1/namespaces/holdfast/services/https:holdfast-web:web/proxy/ | grep Holdfast")
	kube.sh("helm upgrade holdfast deploy/helm/holdfast -n holdfast --reuse-values --set volume.size=1TiB 2>&1 | " +
		"grep 'holdfast volume set'")

	// Helm's own --wait can return early (https://github.com/helm/helm/issues/32261). The next
	// installation would then adopt objects that are about to be deleted.
	kube.sh("kubectl delete deployment shared --cascade=foreground; helm uninstall holdfast -n holdfast")
	kube.until(`left=$(kubectl -n holdfast get pods -o name); echo "$left"; test -z "$left"`)
	kube.helm("install", "holdfast", "")
	kube.sh(start)
	kube.expect("deployment/shared", "grep -c hello file", "4")
	kube.clear()
}

func testClaims(kube cluster) {
	leader, _ := kube.awaitHealthy("holdfast")
	kube.bind("other", "holdfast", "1Gi", "")
	kube.bind("data", "holdfast", "20Mi", "")
	kube.startPod("neighbor", "guest1", sleeper, "other")
	kube.startPod("user", "guest1", sleeper, "data")

	kube.expect("user", `echo secret >/data/file; chmod 600 /data/file; stat -c "%a %u:%g" /data /data/file`,
		"2775 0:2000\n600 1000:2000")
	kube.expect("user", "dd if=/dev/zero of=/data/large bs=1M count=30 conv=fsync", "No space left")
	kube.until(
		"kubectl -n holdfast exec holdfast-0 -- holdfast status | grep 'expand the Kubernetes claim default/data'")
	kube.until(`kubectl get --raw /api/v1/nodes/guest1/proxy/metrics |
		grep 'kubelet_volume_stats_capacity_bytes.*"data"} 2.097152e+07'`)

	// A pod sees no other claim, and reaches neither the relay nor the server.
	kube.expect("neighbor", "echo found: $(ls -A /other) $(ls /other/.. | grep pvc-).", "found: .")
	ip := kube.sh("kubectl -n holdfast get pod %s -o jsonpath={.status.podIP}", leader)
	for _, address := range []string{"127.0.0.1 649", "10.94.0.51 649", ip + " 2049", ip + " 12049"} {
		kube.expect("neighbor", "nc -w 5 "+address, "Connection refused")
	}

	began := time.Now()
	kube.apply(`{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: full},
		spec: {source: {persistentVolumeClaimName: data}}}`)
	kube.sh("kubectl wait --for jsonpath={.status.readyToUse}=true --timeout %v volumesnapshot/full", timeout)
	kube.Logf("| snapshot to ready | %.2f s |", time.Since(began).Seconds())

	kube.sh(`kubectl patch pvc data -p '{"spec": {"resources": {"requests": {"storage": "60Mi"}}}}'
		kubectl wait --for jsonpath={.status.capacity.storage}=60Mi --timeout %v pvc/data`, timeout)
	kube.expect("user",
		"echo changed >/data/file && dd if=/dev/zero of=/data/large bs=1M count=30 conv=fsync && df -m /data", " 60 ")

	kube.bind("clone", "holdfast", "60Mi", "{kind: PersistentVolumeClaim, name: data}")
	kube.sh("kubectl delete pod/user pvc/data")
	kube.bind("restored", "holdfast", "20Mi", "{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: full}")
	kube.startPod("reader", "guest2", sleeper, "clone", "restored")
	// A walk by the kubelet would have made the mode 660.
	kube.expect("reader", "cat /restored/file /clone/file; stat -c %a /clone/file", "secret\nchanged\n600")

	kube.clear()
	left := kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast quota list main")
	if strings.Contains(left, "pvc-") {
		kube.Errorf("want no claim left in the volume, got:\n%s", left)
	}
}

// testEvents checks that the driver's advice reaches the events of claims and pods.
func testEvents(kube cluster) {
	event := func(object, text string) {
		kube.Helper()
		kube.Log(kube.until("kubectl events --for %s | grep -m1 '%s'", object, text))
	}

	kube.bind("early", "holdfast", "1Gi", "")
	const typoClass = `{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: typo},
		provisioner: csi.holdfast, parameters: {user: alice}}`
	kube.apply("%s\n---\n%s", typoClass, claim("typo", "typo", "1Gi", ""))
	event("pvc/typo", "use only uid")

	kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast volume set main --reserve 900TiB")
	kube.apply("%s", claim("full", "holdfast", "1Mi", ""))
	event("pvc/full", "enlarge the volume")
	kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast volume set main --reserve 1GiB")

	kube.sh(`kubectl -n holdfast scale statefulset holdfast --replicas 0
		kubectl -n holdfast wait --for delete pod holdfast-{0,1,2} --timeout %v`, timeout)
	kube.apply("%s", claim("unreachable", "holdfast", "1Gi", ""))
	kube.createPod("waiting", "guest1", sleeper, "early")
	event("pvc/unreachable", "check .holdfast status")
	event("pod/waiting", "check .holdfast status")

	kube.sh("kubectl -n holdfast scale statefulset holdfast --replicas 3")
	kube.sh(`kubectl wait --for jsonpath={.status.phase}=Bound --timeout %v pvc full unreachable
		kubectl wait --for condition=Ready --timeout %[1]v pod/waiting`, timeout)
	kube.clear()
}

func testWitness(kube cluster) {
	const flags = "--set server.copies=2,csi.controller.replicas=1"
	kube.helm("install", "small", flags)
	writers := kube.startWriters("small")
	writers.during("with a witness: the leader is killed", func(_, node string) {
		kube.on(node, "pkill -9 -x holdfast")
	})

	writers.during("with a witness: helm upgrade", func(_, _ string) {
		kube.sh("helm upgrade small deploy/helm/holdfast -n small --reuse-values --set server.storage.size=200Gi " +
			"2>&1 | grep cascade=orphan")
		kube.sh("kubectl -n small create secret generic backup --from-literal key=$(openssl rand -hex 32)")

		const volumes = `[{"name": "key", "secret": {"secretName": "backup"}}, {"name": "nas", "emptyDir": {}}]`
		const mounts = `[{"name": "key", "mountPath": "/etc/holdfast/secrets"}, {"name": "nas", "mountPath": "/nas"}]`
		kube.helm("upgrade", "small", flags+
			" --set-json 'server.extraVolumes="+volumes+"' --set-json 'server.extraVolumeMounts="+mounts+"'")
	})

	// Each pod has a directory of its own, which is refused without --force.
	for _, command := range []string{
		"set main nightly --repository /nas --key-file key --force", "run main", "remove main nightly",
	} {
		kube.sh("kubectl -n small exec small-0 -- holdfast backup %s", command)
	}
	writers.during("with a witness: helm rollback", func(_, _ string) {
		kube.sh("helm rollback small 1 -n small --wait")
	})

	kube.clear()
	kube.sh(
		"helm uninstall small -n small; kubectl -n small get pvc data-small-{0,1,2}; kubectl delete namespace small")
	kube.addDisks(servers...)
}

// testExternal uses the driver with a cluster that runs outside Kubernetes.
func testExternal(kube cluster) {
	outside, err := kube.lab.StartCluster(kube.Context(), 3, kube.cache+"/kubernetes-images/holdfast")
	kube.check(err)
	token, err := outside.Nodes[0].Holdfast(kube.Context(), "user", "add", "kubernetes", "--token", "--role",
		"provisioner", "--volume", "main")
	kube.check(err)
	kube.sh(`kubectl create namespace outside
		kubectl -n outside create secret generic credentials --from-literal token='%s' --from-file %s/identity/ca.crt`,
		token, outside.Nodes[0].Data)

	// These machines have no route to pods, so pods appear with a translated address.
	const masquerade = "add table ip outside { chain nat { type nat hook postrouting priority 100; " +
		"ip saddr 10.97.0.0/16 ip daddr 10.94.0.11-10.94.0.13 masquerade; }; }"
	kube.check(kube.lab.Net.Command(kube.Context(), "nft", masquerade).Run())
	for _, node := range servers {
		kube.on(node, "ip route add 10.94.0.8/29 via 10.94.0.254")
	}

	const nodes = "external.nodes={10.94.0.11,10.94.0.12,10.94.0.13}"
	kube.helm("install", "outside", "--set 'existingSecret=credentials,"+nodes+",csi.controller.replicas=1'")
	writers := kube.startWriters("outside")
	for _, how := range []lab.Loss{lab.LossKill, lab.LossLink} {
		ctx, cancel := context.WithTimeout(kube.Context(), timeout)
		defer cancel()
		leader, err := outside.AwaitHealthy(ctx)
		kube.check(err)

		writers.longest()
		heal, err := outside.Lose(ctx, leader, how)
		kube.check(err)
		writers.record(fmt.Sprint("outside Kubernetes: ", how))
		kube.check(heal())
	}

	kube.sh("helm upgrade outside deploy/helm/holdfast -n outside --reuse-values --set 'external.nodes={10.94.0.11:1}'")
	kube.until("kubectl -n outside get pods -l app.kubernetes.io/component=relay -o yaml | grep 'not replacing the " +
		"running relay'")
	kube.sh("helm rollback outside -n outside --wait")
	writers.record("an upgrade with a wrong list of nodes, and its rollback")

	kube.clear()
	kube.sh("helm uninstall outside -n outside; kubectl delete namespace outside")
	for _, n := range outside.Nodes {
		kube.check(n.Process.Kill())
	}
}
