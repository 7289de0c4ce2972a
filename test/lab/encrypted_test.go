//go:build setups

package lab

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

const encryptedMachine = lvmMachine + `
modprobe -d /run/kernel -a cbc ecb xts dm-crypt dm-integrity
echo holdfast:x:749:749::/: >>/etc/passwd; echo holdfast:x:749: >>/etc/group
mkdir -p /var/lib/holdfast /run/bin /etc/holdfast; ln -s /mnt/holdfast /run/bin; PATH=$PATH:/run/bin
ln -s /proc/self/fd/0 /dev/stdin; export DM_DISABLE_UDEV=1
`

// stackedDisks gives a machine named disks on the devices that detection must tell apart, and two
// devices for failover groups.
const stackedDisks = `
head -c 32 /dev/urandom >/run/key
cryptsetup open --type plain --cipher aes-xts-plain64 --key-file /run/key /dev/ubdb below
integritysetup format -q --no-wipe /dev/ubdd; integritysetup open --integrity-recalculate /dev/ubdd integrity
vgcreate vg /dev/mapper/below /dev/ubdc
for name in lvm group; do lvcreate -Zn -L 400M -n $name vg /dev/mapper/below; done
for name in plain plaingroup; do lvcreate -Zn -L 400M -n $name vg /dev/ubdc; done
lvcreate -Zn -L 200M -n half vg /dev/mapper/below; lvextend -L 400M vg/half /dev/ubdc
for device in vg-lvm vg-plain vg-half integrity vg-group vg-plaingroup; do mkfs.ext4 -q /dev/mapper/$device; done
echo disks: >/etc/holdfast/holdfast.yaml
for device in vg-lvm vg-plain vg-half integrity; do
	name=${device#vg-}; mkdir /srv/$name; mount /dev/mapper/$device /srv/$name
	echo "  $name: /srv/$name" >>/etc/holdfast/holdfast.yaml
done`

// TestEncryptedDisks follows docs/how-to/encrypt-data-at-rest.md on two machines with dm-crypt, and
// kills the leader while a client writes.
func TestEncryptedDisks(t *testing.T) {
	pair := newKernelPair(t, "cryptsetup", "integritysetup", "lvm", "mount.nfs")
	guide := &setup{kernelPair: pair, page: "../../docs/how-to/encrypt-data-at-rest.md", changes: pageChanges{
		"/dev/sdb", "/dev/ubda",
		"10.0.0.50", clusterAddr,
		"10.0.0.0/24:rw", "10.94.0.0/24:rw,no_root_squash --copies 2 --reserve 64MiB",
		"holdfast status", "holdfast status || true", // the copies may still be starting
	}}

	booted := startGuests(t, pair.l, 1)
	pair.options = map[string]string{
		"d1": fmt.Sprintf("ubd1=%s ubd2=%s ubd3=%s",
			pair.image("below", "2G"), pair.image("plain", "2G"), pair.image("integrity", "400M")),
	}
	for name := range kernelAddrs {
		pair.image(name+".disk", "4G")
		pair.add(name, encryptedMachine)
	}
	guide.client = booted()[0]

	// The section is followed once on each machine.
	guide.follow("Create the disk")
	for _, step := range pageCommands(t, guide.page, "Create the disk") {
		guide.runStep("b", &step)
	}
	guide.output("d1", stackedDisks)

	pair.shell(
		"d1", "holdfast init --no-start --tick 50ms --peer "+kernelAddrs["d1"]+
			":7420; holdfast serve & until holdfast node add -o json >/mnt/token; do sleep 1; done")
	var token api.TokenResult
	mustAll(t, pair.read("token", &token))
	pair.shell(
		"d2", "holdfast join "+token.Address+" --token "+token.Token+" --no-start --peer "+kernelAddrs["d2"]+
			":7420; holdfast serve &")

	pair.shell("d1", "holdfast node add --role witness -o json >/mnt/token")
	mustAll(t, pair.read("token", &token))
	var err error
	guide.lb, err = pair.l.Net.AddNode("lb", servicesAddr)
	mustAll(t, err)
	guide.startWitness(
		"holdfast join " + token.Address + " --token " + token.Token + " --peer " + servicesAddr + ":7420")

	var status api.Status
	pair.awaitStatus("d1", "all vote", func(st *api.Status) bool {
		status = *st
		return len(st.Quorum.Voters) == 3
	})
	for name, want := range map[string]string{
		"":          "yes",
		"lvm":       "yes",
		"plain":     "unknown",
		"half":      "unknown",
		"integrity": "unknown",
	} {
		if disk := status.NodeNamed("d1").Disk(name); disk == nil || disk.Encrypted != want {
			t.Errorf("disk %q: %+v, want %s", name, disk, want)
		}
	}

	const create = "holdfast volume create --reserve 64MiB --export /data --client 10.94.0.0/24:rw,no_root_squash "
	out := guide.output("d1", "! "+create+"refused --encryption required --disk half --address 10.94.0.101/24")
	if want := "disk half of node d1 is not known to be encrypted"; !strings.Contains(out, want) {
		t.Errorf("a volume on a partly encrypted disk: got %q, want %q", out, want)
	}

	guide.follow("Require encryption")
	pair.awaitStatus("d1", "both copies are encrypted", func(st *api.Status) bool {
		volume := st.Volume("main")
		if volume.Safety != api.SafetyFull {
			return false
		}
		isPlain := func(r api.ReplicaStatus) bool { return r.Encrypted != config.EncryptedYes }
		return len(slices.DeleteFunc(volume.Replicas, isPlain)) == 2
	})

	// A volume on a plain disk shows that the search at the end can find files.
	guide.output("d1", "holdfast move main --to d1; "+create+"control --copies 1 --disk plain --address 10.94.0.102/24")
	const write = "yes %[1]s-content | head -c 3000000 >%[2]s/%[1]s-name; sync %[2]s/%[1]s-name\n"
	sh(t, guide.client, "mkdir /tmp/control; mount -t nfs 10.94.0.102:/data /tmp/control\n"+
		fmt.Sprintf(write, "control", "/tmp/control")+"umount /tmp/control\n"+fmt.Sprintf(write, "secret", "/mnt"))

	// A group's storage is examined by the node that mounts it.
	pair.shell("d1", "holdfast node run-groups --watchdog "+softWatchdog+" &")
	for i, name := range []string{"group", "plaingroup"} {
		guide.output("d1",
			fmt.Sprintf("mkdir /srv/%[1]s; holdfast group create %[1]s --nodes d1 --mount '/dev/mapper/vg-%[1]s "+
				"/srv/%[1]s ext4' --volumes /srv/%[1]s/volumes\n", name)+
				create+fmt.Sprintf("on-%[1]s --group %[1]s --encryption required --address 10.94.0.%d/24", name, 103+i))
	}
	pair.awaitStatus("d1", "only the plain group raises the alert", func(st *api.Status) bool {
		alerts := slices.DeleteFunc(st.Alerts, func(a api.Alert) bool { return a.Code != "not-in-effect" })
		if len(alerts) != 1 || !strings.Contains(alerts[0].Detail, "group plaingroup is not known to be encrypted") {
			return false
		}
		replicas := st.Volume("on-group").Replicas
		return len(replicas) == 1 && replicas[0].Encrypted == config.EncryptedYes
	})
	t.Log(guide.output("d1", "holdfast move main --to d1; sync; holdfast status || true"))

	loads, stop := guide.probe()
	pair.timed("the leader is killed", loads, func() { mustAll(t, pair.machines["d1"].Kill()) })
	stop()
	sh(t, guide.client, "echo 3 >/proc/sys/vm/drop_caches; yes secret-content | head -c 3000000 | cmp - "+
		"/mnt/secret-name\n"+fmt.Sprintf(write, "secret-later", "/mnt"))
	pair.shell("d2", "sync; grep -rqa secret-later-content /var/lib/holdfast")

	holds := func(pattern string, files ...string) bool {
		cmd := exec.Command("grep", append([]string{"-rqazE", "-D", "skip", pattern}, files...)...)
		cmd.Dir = pair.l.Dir
		cmd.Env = []string{"LC_ALL=C"}
		err := cmd.Run()

		exit, exited := errors.AsType[*exec.ExitError](err)
		noMatch := exited && exit.ExitCode() == 1
		if err != nil && !noMatch {
			t.Fatalf("grep %s: got %v, want exit status 0 or 1", files, err)
		}
		return err == nil
	}

	if !holds("control-name", "plain") || !holds("control-content", "plain") {
		t.Error("the search misses the files on a plain disk")
	}

	const secrets = "secret(-later)?-(name|content)"
	if holds(secrets+"|PRIVATE KEY", "d1.disk", "d2.disk", "below", "plain", "integrity") ||
		holds(secrets, "witness", filepath.Join(pair.shared, "d1.log"), filepath.Join(pair.shared, "d2.log")) {
		t.Error("a file's name or content, or a key, is readable without the disk's key")
	}
}
