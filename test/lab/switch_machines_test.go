//go:build switch

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
)

// ownRoot gives a guest a root directory that the kernel can export, unlike the host's files.
// Without one, its server would have no pseudo file system.
const ownRoot = `mkdir /run/root; mount -t tmpfs -o mode=755 none /run/root; cd /run/root
for dir in usr etc var proc sys dev tmp root; do mkdir $dir; mount --rbind /$dir $dir; done
mkdir run srv; mount --bind /run run; for link in bin sbin lib lib64; do ln -s usr/$link .; done
mount -t nfsd none proc/fs/nfsd; touch var/lib/nfs/etab var/lib/nfs/rmtab`

// The commands that start and stop the kernel's server with its address.
const (
	startKnfsd = "sh /run/exports; pgrep -x -r D,R,S rpc.mountd >/dev/null || rpc.mountd; " +
		"rpc.nfsd --grace-time 20 --lease-time 20 8; ip address replace " + clusterAddr + "/24 dev vec0"
	stopKnfsd = "ip address del " + clusterAddr + "/24 dev vec0 || true; exportfs -au; " +
		"pkill -x rpc.mountd || true; rpc.nfsd 0; exportfs -f"
)

// nfsVersions are the versions that each client of an oldServer mounts, at /mnt/VERSION.
var nfsVersions = []string{"3", "4.0", "4.1", "4.2"}

// oldServer is a machine with the kernel's NFS server at clusterAddr, a disk at /srv, and a node of
// a cluster. It has two clients.
type oldServer struct {
	t       *testing.T
	l       *Lab
	machine *Machine
	clients []*Guest
	binary  string
}

// newOldServer makes the file system, runs prepare, and serves exports in the syntax of exports(5).
// /run/cluster.yaml is the result of importing them.
func newOldServer(t *testing.T, fs, prepare, exports string) *oldServer {
	needPrograms(t, "rpc.nfsd", "rpc.statd", "nfsdcld", "mount.nfs", "mkfs."+fs)
	server := &oldServer{t: t, l: ForTest(t), binary: holdfastBinary(t)}
	machines, err := server.l.BootMachines(t.Context(), 1, "nfsd", "xfs", "xfrm_user")
	mustAll(t, err)
	booted := startGuests(t, server.l, 2)
	server.machine = machines[0]
	_, err = server.machine.Shell(t.Context(), ownRoot)
	mustAll(t, err)

	// Each line of the form PATH CLIENT(OPTIONS) becomes an exportfs command.
	exportfs := ""
	for line := range strings.Lines(exports) {
		path, access, _ := strings.Cut(strings.TrimSpace(line), " ")
		client, options, _ := strings.Cut(strings.TrimSuffix(access, ")"), "(")
		exportfs += fmt.Sprintf("exportfs -i -o %s '%s:%s'\n", options, client, path)
	}

	mkfs := map[string]string{"ext4": "mkfs.ext4 -qF -N 200000 -E nodiscard", "xfs": "mkfs.xfs -qK"}[fs]
	// The node shares the disk with the exports, which init refuses once the server is running.
	server.sh(mkfs + " /dev/sda; mount /dev/sda /srv; mkdir -m 777 /srv/files\n" + prepare + `
cat >/run/exports <<END
` + exportfs + `END
echo '` + exports + `' >/run/exports.old
mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes; rpcbind; rpc.statd --no-notify
holdfast init --no-start --name a --tick 200ms --peer ` + server.machine.Addr + `:7420
` + startKnfsd + `
$H serve >/run/log 2>&1 &
holdfast config import /run/exports.old --own-server --address ` + clusterAddr + `/24 >/run/cluster.yaml || [ $? = 3 ]
sed -i 's/^    adopt:.*/&\n    reserve: 64MiB/' /run/cluster.yaml
until holdfast config show >/dev/null 2>&1; do sleep .5; done`)
	server.clients = booted()

	t.Cleanup(func() {
		if t.Failed() {
			log, _ := server.machine.Shell(context.Background(), "tail -n 40 /run/log")
			t.Logf("the node's log:\n%s", log)
		}
	})
	return server
}

// withHoldfast defines the command holdfast for a script, whose node has its files in data.
func (s *oldServer) withHoldfast(data, script string) string {
	return fmt.Sprintf("H='%s --data %s'; holdfast() { $H \"$@\"; }\n%s", s.binary, data, script)
}

// sh runs a script on the server. $H is holdfast as a program.
func (s *oldServer) sh(script string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*longWait)
	defer cancel()

	file, err := os.CreateTemp(s.l.Dir, "script")
	mustAll(s.t, err)
	_, err = file.WriteString(s.withHoldfast("/srv/node", script))
	mustAll(s.t, err, file.Close())

	out, err := s.machine.Shell(ctx, "chroot /run/root sh -eu "+file.Name())
	if err != nil {
		s.t.Fatalf("%s: %v", script, err)
	}
	return out
}

// each runs a script on a client once for each version, with $v set and in /mnt/$v.
func (s *oldServer) each(client int, script string) string {
	s.t.Helper()
	loop := "for v in " + strings.Join(nfsVersions, " ") + "; do mkdir -p /mnt/$v; cd /mnt/$v\n" + script + "\ndone"
	out := sh(s.t, s.clients[client], loop)
	if s.t.Failed() {
		s.t.Fatalf("stopping after the failure above; the client's console:\n%s", s.clients[client].Console(20))
	}
	return out
}

// mount mounts a path with NFSv3 and one with NFSv4 on both clients.
func (s *oldServer) mount(v3, v4 string) {
	for i, guest := range s.clients {
		sh(s.t, guest, "chmod 1777 /tmp; rpcbind; rpc.statd --no-notify")
		s.each(i, "path="+v4+"; [ $v != 3 ] || path="+v3+"; mount -t nfs -o vers=$v "+clusterAddr+":$path /mnt/$v")
	}
}

// switchCommand takes over from the kernel's server.
const switchCommand = "$H switch -f /run/cluster.yaml --yes --stop '" + stopKnfsd + "'"

// killAt runs a command on the server, and kills it as soon as it has printed a text.
func (s *oldServer) killAt(command, text string) {
	s.t.Helper()
	s.sh(`rm -f /run/said; mkfifo /run/said; setsid ` + command + ` >/run/said 2>&1 &
while read -r line; do echo "$line"; case $line in *'` + text + `'*) kill -KILL -$!; wait; exit 0; ` +
		`esac; done </run/said; false`)
}

// failOver replicates the volume to two more nodes, and kills the node on the server.
func (s *oldServer) failOver() {
	s.t.Helper()
	others, err := s.l.AddMachines(s.t.Context(), 2)
	mustAll(s.t, err)
	runOn := func(machine *Machine, script string) {
		s.t.Helper()
		_, err := machine.Shell(s.t.Context(), s.withHoldfast(filepath.Join(s.l.Dir, machine.Name+".data"), script))
		mustAll(s.t, err)
	}

	for _, machine := range others {
		var token api.TokenResult
		out := s.sh("holdfast node add -o json 2>/dev/null")
		mustAll(s.t, json.Unmarshal([]byte(out), &token))

		const join = "holdfast join %s --token %s --no-start --name %s --peer %s:7420; " +
			"$H serve >%s/%[3]s.node.log 2>&1 &"
		runOn(machine, fmt.Sprintf(join, token.Address, token.Token, machine.Name, machine.Addr, s.l.Dir))
	}

	s.sh(`holdfast volume set main --copies 3
until holdfast move main --to ` + others[0].Name + `; do sleep 1; done; holdfast move main --to a
until holdfast status | grep -Eq '^(OK|ATTENTION)'; do sleep 1; done; pkill -KILL -x holdfast`)
}
