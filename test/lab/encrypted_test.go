//go:build setups

package lab

import (
	"errors"
	"fmt"
	"os"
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
	p := newKernelPair(t, "cryptsetup", "integritysetup", "lvm", "mount.nfs")
	page, err := os.ReadFile("../../docs/how-to/encrypt-data-at-rest.md")
	mustAll(t, err)
	s := &setup{kernelPair: p, page: string(page), changes: []string{
		"/dev/sdb", "/dev/ubda", "10.0.0.50", clusterAddr, "10.0.0.0/24:rw", "10.94.0.0/24:rw,no_root_squash --copies 2 --reserve 64MiB",
		"a# holdfast status", "a# holdfast status || true", // the copies may still be starting
	}}
	booted := startGuests(t, p.l, 1)
	p.options = map[string]string{"d1": fmt.Sprintf("ubd1=%s ubd2=%s ubd3=%s", p.image("below", "2G"), p.image("plain", "2G"), p.image("integrity", "400M"))}
	for name := range kernelAddrs {
		p.image(name+".disk", "4G")
		p.add(name, encryptedMachine)
	}
	s.client = booted()[0]
	s.follow("Create the disk")
	s.changes = append(s.changes, "\na# ", "\nb# ")
	s.follow("Create the disk")
	s.changes = s.changes[:len(s.changes)-2]
	s.output("d1", stackedDisks)

	p.shell("d1", "holdfast init --no-start --tick 50ms --peer "+kernelAddrs["d1"]+":7420; holdfast serve & until holdfast node add -o json >/mnt/token; do sleep 1; done")
	var token api.TokenResult
	mustAll(t, p.read("token", &token))
	p.shell("d2", "holdfast join "+token.Address+" --token "+token.Token+" --no-start --peer "+kernelAddrs["d2"]+":7420; holdfast serve &")
	p.shell("d1", "holdfast node add --role witness -o json >/mnt/token")
	mustAll(t, p.read("token", &token))
	s.lb, err = p.l.Net.AddNode("lb", servicesAddr)
	mustAll(t, err)
	s.startWitness("holdfast join " + token.Address + " --token " + token.Token + " --peer " + servicesAddr + ":7420")
	var status api.Status
	p.awaitStatus("d1", "all vote", func(st *api.Status) bool { status = *st; return len(st.Quorum.Voters) == 3 })
	for name, want := range map[string]string{"": "yes", "lvm": "yes", "plain": "unknown", "half": "unknown", "integrity": "unknown"} {
		if d := status.NodeNamed("d1").Disk(name); d == nil || d.Encrypted != want {
			t.Errorf("disk %q: %+v, want %s", name, d, want)
		}
	}
	const create = "holdfast volume create --reserve 64MiB --export /data --client 10.94.0.0/24:rw,no_root_squash "
	if out := s.output("d1", "! "+create+"refused --encryption required --disk half --address 10.94.0.101/24"); !strings.Contains(out, "disk half of node d1 is not known to be encrypted") {
		t.Errorf("a volume on a partly encrypted disk: %s", out)
	}

	s.follow("Require encryption")
	p.awaitStatus("d1", "both copies are encrypted", func(st *api.Status) bool {
		v := st.Volume("main")
		return v.Safety == api.SafetyFull && len(slices.DeleteFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Encrypted != config.EncryptedYes })) == 2
	})
	s.output("d1", "holdfast move main --to d1; "+create+"control --copies 1 --disk plain --address 10.94.0.102/24")
	const write = "yes %[1]s-content | head -c 3000000 >%[2]s/%[1]s-name; sync %[2]s/%[1]s-name\n"
	sh(t, s.client, "mkdir /tmp/control; mount -t nfs 10.94.0.102:/data /tmp/control\n"+fmt.Sprintf(write, "control", "/tmp/control")+"umount /tmp/control\n"+fmt.Sprintf(write, "secret", "/mnt"))

	// A group's storage is examined by the node that mounts it.
	p.shell("d1", "holdfast node run-groups --watchdog "+softWatchdog+" &")
	for i, name := range []string{"group", "plaingroup"} {
		s.output("d1", fmt.Sprintf("mkdir /srv/%[1]s; holdfast group create %[1]s --nodes d1 --mount '/dev/mapper/vg-%[1]s /srv/%[1]s ext4' --volumes /srv/%[1]s/volumes\n", name)+
			create+fmt.Sprintf("on-%[1]s --group %[1]s --encryption required --address 10.94.0.%d/24", name, 103+i))
	}
	p.awaitStatus("d1", "only the plain group raises the alert", func(st *api.Status) bool {
		alerts := slices.DeleteFunc(st.Alerts, func(a api.Alert) bool { return a.Code != "not-in-effect" })
		v := st.Volume("on-group")
		return len(alerts) == 1 && strings.Contains(alerts[0].Detail, "group plaingroup is not known to be encrypted") && len(v.Replicas) == 1 && v.Replicas[0].Encrypted == config.EncryptedYes
	})
	t.Log(s.output("d1", "holdfast move main --to d1; sync; holdfast status || true"))

	loads, stop := s.probe()
	p.timed("the leader is killed", loads, func() { mustAll(t, p.machines["d1"].Kill()) })
	stop()
	sh(t, s.client, "echo 3 >/proc/sys/vm/drop_caches; yes secret-content | head -c 3000000 | cmp - /mnt/secret-name\n"+fmt.Sprintf(write, "secret-later", "/mnt"))
	p.shell("d2", "sync; grep -rqa secret-later-content /var/lib/holdfast")

	holds := func(pattern string, files ...string) bool {
		cmd := exec.Command("grep", append([]string{"-rqazE", "-D", "skip", pattern}, files...)...)
		cmd.Dir = p.l.Dir
		cmd.Env = []string{"LC_ALL=C"}
		err := cmd.Run()
		if e, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || e.ExitCode() != 1) {
			t.Fatalf("grep %s: %v", files, err)
		}
		return err == nil
	}
	if !holds("control-name", "plain") || !holds("control-content", "plain") {
		t.Error("the search misses the files on a plain disk")
	}
	const secrets = "secret(-later)?-(name|content)"
	if holds(secrets+"|PRIVATE KEY", "d1.disk", "d2.disk", "below", "plain", "integrity") || holds(secrets, "witness", filepath.Join(p.shared, "d1.log"), filepath.Join(p.shared, "d2.log")) {
		t.Error("a file's name or content, or a key, is readable without the disk's key")
	}
}
