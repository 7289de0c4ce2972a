//go:build scale

package lab

import (
	"fmt"
	"testing"
	"time"
)

// manyFiles returns a script that creates directories of 100 files each.
func manyFiles(dirs, bytes int) string {
	return fmt.Sprintf(`python3 -c 'import os
for d in range(%d):
	os.mkdir(f"d{d}")
	for f in range(100):
		open(f"d{d}/f{f}", "wb").write(os.urandom(%d))'`, dirs, bytes)
}

// TestCopyAgainstRsync times a first pass, and rsync between two mounts into the same cluster, with
// 1 ms to the old server and none to Holdfast.
func TestCopyAgainstRsync(t *testing.T) {
	for name, files := range map[string]string{
		"small": manyFiles(10, 8<<10),
		"large": "for i in 1 2 3 4; do head -c 128M /dev/urandom >f$i; done",
	} {
		for _, server := range []string{"knfsd", "ganesha"} {
			t.Run(name+"/"+server, func(t *testing.T) {
				l := ForTest(t)
				site := newCopySite(t, l, server, mkfsExt4, files+"; sync", "/mnt/data")
				clients, err := l.BootMachines(t.Context(), 1)
				mustAll(t, err)

				near := clients
				for _, n := range site.c.Nodes {
					near = append(near, &Machine{Name: n.Name, Addr: n.Addr})
				}
				mustAll(t, l.Delay(near, 0, site.old, time.Millisecond))

				first := site.c.Nodes[0]
				_, err = first.Holdfast(t.Context(), "volume", "create", "rsync", "--address", "10.94.0.101/24",
					"--node-port", "2050", "--reserve", "64MiB",
					"--export", "/data", "--client", "10.94.0.0/24:rw,no_root_squash")
				mustAll(t, err)
				_, err = first.Holdfast(t.Context(), "move", "rsync", "--to", first.Name)
				mustAll(t, err)
				site.on(clients[0], fmt.Sprintf(`mkdir /mnt/old /mnt/new
mount -t nfs -o vers=3,nolock,proto=tcp %s:/mnt/data /mnt/old
mount -t nfs -o vers=3,nolock,proto=tcp,port=2050,mountport=2050 %s:/data /mnt/new`, clusterAddr, first.Addr))

				ours := site.copy().Took // first, so that it is rsync that finds the old server's caches warm
				began := time.Now()
				site.on(clients[0], "rsync -aHASx --numeric-ids /mnt/old/ /mnt/new/; sync")
				theirs := time.Since(began)
				t.Logf("the first pass took %v and rsync %v: %.1f times as fast",
					ours, theirs, theirs.Seconds()/ours.Seconds())
			})
		}
	}
}

// TestCopyPause times the pause of a client after a copy of 100,000 files. Another program keeps
// changing 1,000 of them, so that the last pass has to copy those that it has got to.
func TestCopyPause(t *testing.T) {
	for _, server := range []string{"knfsd", "ganesha"} {
		t.Run(server, func(t *testing.T) {
			l := ForTest(t)
			site := newCopySite(t, l, server, mkfsExt4, manyFiles(1000, 1000)+"; sync", "/mnt/data")
			client := startGuests(t, l, 1)()[0]
			site.copy()

			sh(t, client, "mount -t nfs -o vers=4.2 "+clusterAddr+`:/mnt/data /mnt
(while :; do sync /mnt/d0/f0; echo >>/mnt/d0/f0
cut -d' ' -f1 /proc/uptime >>/tmp/times; sleep .1; done) >/tmp/errors 2>&1 &
python3 -c 'import os
files = [os.open(f"/mnt/d{d}/f1", os.O_WRONLY | os.O_SYNC) for d in range(1000)]
open("/tmp/ready", "w")
while True:
	for f in files: os.write(f, b"x")' >>/tmp/errors 2>&1 &
until [ -e /tmp/ready ]; do sleep .2; done`)

			run := site.switcher()
			t.Log(run(`(switch) 2>&1 | while read -r line; do echo "$(date +%T.%1N) $line"; done`))

			longest := sh(t, client, `sleep 3; cat /tmp/errors; `+
				`awk 'NR > 1 && $1-t > max { max = $1-t } { t = $1 } END { print max }' /tmp/times`)
			t.Log("the longest wait of the client, in seconds: " + longest)
		})
	}
}
