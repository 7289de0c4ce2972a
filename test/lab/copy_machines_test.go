//go:build switch || scale

package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"holdfast/client/api"
)

// copySite is a cluster without a volume, and an old server that exports /mnt/data at the address
// that the volume is to take over.
type copySite struct {
	t    *testing.T
	lab  *Lab
	c    *Cluster
	old  *Machine
	file string // the cluster file
}

// The scripts that start an old server. mountd needs a root directory that can be exported.
//
//nolint:lll // the long lines are embedded text, not code
var oldServers = map[string]string{
	"knfsd": `mount -t nfsd none /proc/fs/nfsd; echo 1048576 >/proc/fs/nfsd/max_block_size
mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes
touch /var/lib/nfs/etab /var/lib/nfs/rmtab; rpcbind; rpc.statd --no-notify
mkdir /tmp/root; mount -t tmpfs -o mode=755 none /tmp/root
for d in usr etc proc sys dev run var mnt; do mkdir /tmp/root/$d; mount --rbind /$d /tmp/root/$d; done
for d in bin sbin lib lib64; do ln -s usr/$d /tmp/root/$d; done
for d in $exports; do exportfs -i -o rw,no_root_squash,no_subtree_check 10.94.0.0/24:$d; done
chroot /tmp/root rpc.mountd -p 20048
echo 10 >/proc/sys/fs/nfs/nlm_grace_period; rpc.nfsd --grace-time 10 --lease-time 20 16
until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`,
	"ganesha": `mkdir /mnt/recovery; mount -t tmpfs none /var/lib/nfs
mkdir /var/lib/nfs/sm /var/lib/nfs/sm.bak; rpcbind; rpc.statd --no-notify
{ echo 'NFS_CORE_PARAM { Protocols = 3, 4; MNT_Port = 20048; Enable_RQUOTA = false; Enable_UDP = false; }
NFSV4 { Graceless = true; RecoveryRoot = /mnt/recovery; Only_Numeric_Owners = true; Lease_Lifetime = 20; }
NFS_KRB5 { Active_krb5 = false; }'
id=0; for d in $exports; do
	echo "EXPORT { Export_Id = $((id += 1)); Path = $d; Pseudo = $d; Access_Type = RW; Squash = No_Root_Squash; SecType = sys; FSAL { Name = VFS; } }"
done; } >/run/ganesha.conf
ganesha.nfsd -f /run/ganesha.conf -L /run/log -p /run/pid >>/run/log 2>&1
until grep -q 'NFS SERVER INITIALIZED' /run/log; do sleep .1; done`,
}

// newCopySite starts the old server after a script has created its files in the current directory.
func newCopySite(t *testing.T, lab *Lab, server, mkfs, files string, exports ...string) *copySite {
	site := &copySite{t: t, lab: lab, file: filepath.Join(lab.Dir, "cluster.yaml")}

	var machines []*Machine
	var err error
	if server == "knfsd" {
		machines, err = lab.BootMachines(t.Context(), 1, "nfsd", "xfs", "xfrm_user")
	} else {
		machines, err = lab.AddMachines(t.Context(), 1)
	}
	mustAll(t, err)
	site.old = machines[0]

	site.c, err = lab.FormNodes(t.Context(), ClusterOptions{Roles: DataNodes(3)})
	mustAll(t, err)

	var list, yaml string
	for _, dir := range exports {
		list += " " + dir
		yaml += fmt.Sprintf("      - {path: %s, clients: [{match: 10.94.0.0/24, options: [rw, no_root_squash]}]}\n",
			dir)
	}

	site.on(site.old,
		fmt.Sprintf("%s %s; mount %[2]s /mnt; exports='%s'; mkdir -p -m 777 $exports; cd /mnt/data\n%s\n"+
			"cd /; ip address add %s/24 dev %s\n%s",
			mkfs, site.old.Device, list, files, clusterAddr, site.old.Link, oldServers[server]))

	const spec = `volumes:
  - name: %s
    copy_from: %s
    address: {kind: ip, ip: %[2]s/24, device: eth0}
    reserve: 64MiB
    exports:
%s`
	mustAll(t, os.WriteFile(site.file, fmt.Appendf(nil, spec, clusterVolume, clusterAddr, yaml), 0o644))
	return site
}

const (
	mkfsExt4 = "mkfs.ext4 -qF -N262144"
	mkfsXFS  = "mkfs.xfs -qf"
)

// on runs a script on a machine and returns its output. The script must succeed.
func (s *copySite) on(m *Machine, script string) string {
	s.t.Helper()
	out, err := m.Shell(s.t.Context(), script)
	mustAll(s.t, err)
	return out
}

// copy makes a pass, which must read all files.
func (s *copySite) copy() api.CopyResult {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), s.c.options.Binary,
		"--data", s.c.Nodes[0].Data, "switch", "copy", "-f", s.file, "-o", "json")
	out, err := cmd.Output()
	var all map[string]api.CopyResult
	if json.Unmarshal(out, &all) != nil {
		s.t.Fatalf("switch copy: got error %#v and output %q, want JSON", err, out)
	}

	result := all[clusterVolume]
	s.t.Logf("%+v", result)
	if result.Unread() > 0 {
		s.t.Fatalf("the pass left %d files unread, want none", result.Unread())
	}
	return result
}

// The commands that stop and start the kernel's server of a copySite.
const (
	stopCopied  = "ip address del " + clusterAddr + "/24 dev vec0 || true; rpc.nfsd 0"
	startCopied = "rpc.nfsd --grace-time 20 --lease-time 20 16; ip address replace " + clusterAddr + "/24 dev vec0"
)

// switcher returns a function that runs a script in which $H is holdfast, and `switch` the command
// that takes over. It runs on the old server, which is no node.
func (s *copySite) switcher() func(script string) string {
	first := s.c.Nodes[0]
	binary := s.c.options.Binary

	if s.old.Guest() != nil {
		cert := filepath.Join(s.lab.Dir, "admin.pem")
		_, err := first.Holdfast(s.t.Context(), "cert", "create", "admin", "--out", cert)
		mustAll(s.t, err)
		return func(script string) string {
			s.t.Helper()
			return s.on(s.old,
				fmt.Sprintf("export HOLDFAST_DATA=/run/holdfast; H='%s --node %s --cert %s'\n"+
					"switch() { exec $H switch -f %s --yes --stop '%s'; }\n%s",
					binary, first.Addr, cert, s.file, stopCopied, script))
		}
	}

	// The nodes have the addresses below 10.94.0.50, and the clients those above.
	block := `nft 'add table ip t; add chain ip t c { type filter hook input priority 0; }; ` +
		`add rule ip t c ip saddr 10.94.0.50-10.94.0.99 drop'; sleep 1; ss -Htn sport 2049`
	stop := "ip address del " + clusterAddr + "/24 dev eth0 || true"
	return func(script string) string {
		s.t.Helper()
		return s.on(s.old, fmt.Sprintf(
			"H='%s --data %s'\nswitch() { exec $H switch -f %s --yes --lossy --block \"%s\" --stop '%s'; }\n%s",
			binary, first.Data, s.file, block, stop, script))
	}
}
