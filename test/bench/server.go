package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"

	"holdfast/client/api"
	"holdfast/test/lab"
)

// server is a column of the table.
type server struct {
	name     string
	machines int
	inGuests bool
	modules  []string
	needs    []string // programs
	fua      bool     // of the disks, which only guests can use
	ssd      ssdUse
	start    starter
	// skips, if set, selects the workloads in which the server does not differ from another, or is
	// no fair measure.
	skips func(workload) bool
	// peers are the servers with which this one is compared.
	peers []string
	// binary is set for Holdfast only. withBuilds replaces it with the path.
	binary string
}

// starter starts a server on machines with empty disks, and returns what to mount.
type starter func(context.Context, *turn) (export string, err error)

var (
	holdfastPeers = []string{"knfsd", "drbd", "drbd-fua", "ganesha"}
	drbdModules   = []string{"nfsd", "drbd"}
	drbdPrograms  = []string{"rpc.nfsd", "drbdadm"}
)

var servers = []server{
	{name: "holdfast", machines: 3, binary: "holdfast", start: startHoldfast(""), peers: holdfastPeers},
	{
		name:     "holdfast-fast",
		machines: 3,
		binary:   "holdfast",
		ssd:      ssdAsFastPart,
		start:    startHoldfast(""),
		peers:    []string{"holdfast-ssd", "knfsd"},
	},
	{name: "holdfast-ssd", machines: 3, binary: "holdfast", ssd: ssdAlone, start: startHoldfast("")},
	{
		name:     "holdfast-delegations",
		machines: 3,
		binary:   "holdfast",
		start:    startHoldfast("--delegations old"),
		peers:    holdfastPeers,
		skips:    workload.writes,
	},
	{
		name:     "holdfast-memory",
		machines: 3,
		binary:   "holdfast",
		start:    startHoldfast("--durability memory"),
		peers:    holdfastPeers,
	},
	{
		name:     "holdfast-audit",
		machines: 3,
		binary:   "holdfast",
		start:    withAudit(startHoldfast("")),
		peers:    []string{"holdfast"},
	},
	{
		name:     "holdfast-tls",
		machines: 3,
		binary:   "holdfast",
		modules:  lab.SecurityModules,
		start:    withTLS(startHoldfast("")),
		peers:    []string{"holdfast"},
	},
	{
		name:     "holdfast-krb5p",
		machines: 3,
		binary:   "holdfast",
		modules:  lab.SecurityModules,
		start:    withKerberos(startHoldfast("")),
		peers:    []string{"holdfast"},
	},
	{
		name:     "knfsd",
		machines: 1,
		inGuests: true,
		modules:  []string{"nfsd"},
		needs:    []string{"rpc.nfsd"},
		start:    startKnfsd("sync"),
	},
	{
		name:     "knfsd-async",
		machines: 1,
		inGuests: true,
		modules:  []string{"nfsd"},
		needs:    []string{"rpc.nfsd"},
		start:    startKnfsd("async"),
	},
	{name: "drbd", machines: 2, inGuests: true, modules: drbdModules, needs: drbdPrograms, start: startDRBD},
	{
		name:     "drbd-fua",
		machines: 2,
		inGuests: true,
		fua:      true,
		modules:  drbdModules,
		needs:    drbdPrograms,
		start:    startDRBD,
		skips:    func(w workload) bool { return w.reads },
	},
	{
		name:     "ganesha",
		machines: 1,
		needs:    []string{"ganesha.nfsd", "rpcbind"},
		start:    withoutDirectoryDelegations(startGanesha),
		// Nothing makes it flush a change of attributes before it replies, as the others do.
		skips: func(w workload) bool { return w.setsAttributes },
	},
}

// beforeSuffix ends the name of a server that runs Options.Against.
const beforeSuffix = "-before"

// withBuilds gives the Holdfast servers their binary, and adds a copy of each for Options.Against.
func withBuilds(chosen []server, options Options) (all []server) {
	for _, server := range chosen {
		if server.binary != "" && options.Against != "" {
			before := server
			before.name = server.name + beforeSuffix
			before.binary = options.Against
			before.peers = nil
			server.peers = append([]string{before.name}, server.peers...)
			all = append(all, before)
		}

		if server.binary != "" {
			server.binary = options.Holdfast
		}
		all = append(all, server)
	}
	return all
}

// mkfs leaves nothing for the background.
const mkfs = "mkfs.ext4 -qF -b4096 -N262144 -J size=64 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0"

// format creates the file system of any server on a device.
func format(device string) string {
	return fmt.Sprintf("%s %[2]s; mount -t ext4 %[2]s /mnt; mkdir -m 777 /mnt/data\n", mkfs, device)
}

// withoutDirectoryDelegations keeps a client from asking for them, which Ganesha 4 cannot handle.
func withoutDirectoryDelegations(start starter) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		const disable = "p=/sys/module/nfsv4/parameters/directory_delegations; [ ! -e $p ] || echo N >$p"
		if _, err := t.client.Shell(ctx, disable); err != nil {
			return "", err
		}
		return start(ctx, t)
	}
}

// syncDirectory makes creating, renaming and removing durable in a directory and its later
// subdirectories, before the system call returns. Ganesha itself would not flush these changes.
const syncDirectory = "chattr +D "

func startGanesha(ctx context.Context, t *turn) (string, error) {
	m := t.machines[0]
	config := fmt.Sprintf(lab.GaneshaConfig, "/mnt/recovery", "/mnt/data")
	_, err := m.Shell(ctx, format(m.Device)+syncDirectory+"/mnt/data\ncat >/run/ganesha.conf <<END\n"+config+`END
mkdir /mnt/recovery; rpcbind
ganesha.nfsd -f /run/ganesha.conf -L /run/log -p /run/pid >>/run/log 2>&1
until ss -Hltn sport 2049 | grep -q .; do sleep .1; done`)
	return m.Addr + ":/data", err
}

// knfsd starts the kernel's server with a thread for each request that the workloads have in
// flight, and with the request size that it would choose on a machine with more memory.
func knfsd(mode string) string {
	return `mount -t nfsd none /proc/fs/nfsd
echo 1048576 >/proc/fs/nfsd/max_block_size
mkdir -p /run/pipes; mountpoint -q /run/pipes || mount -t rpc_pipefs none /run/pipes
nfsdcld -p /run/pipes
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
rpcbind
exportfs -i -o rw,` + mode + `,no_root_squash,no_subtree_check,fsid=0 '*:/mnt/data'
rpc.mountd
rpc.nfsd --grace-time 10 -N 3 32
until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`
}

func startKnfsd(mode string) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		m := t.machines[0]
		_, err := m.Shell(ctx, format(m.Device)+knfsd(mode))
		return m.Addr + ":/", err
	}
}

// drbdUp starts DRBD with its defaults, except for the larger buffers that its manual recommends.
const drbdUp = `cat >/run/drbd.conf <<END
global { usage-count no; }
resource r0 {
	net { protocol C; max-buffers 8000; max-epoch-size 8000; }
	device /dev/drbd0; disk %s; meta-disk internal;
	on %s { address %s:7788; }
	on %s { address %s:7788; }
}
END
mount -t tmpfs none /var/lib/drbd; mkdir /run/lock
drbdadm -c /run/drbd.conf create-md --force r0; drbdadm -c /run/drbd.conf up r0`

// drbdPromote skips the first synchronization, because both disks are zeros.
const drbdPromote = `drbd() { drbdadm -c /run/drbd.conf "$@"; }
until grep -q cs:Connected /proc/drbd; do sleep .1; done
drbd new-current-uuid --clear-bitmap r0/0; drbd primary r0
grep -q ds:UpToDate/UpToDate /proc/drbd
`

func startDRBD(ctx context.Context, t *turn) (string, error) {
	primary, secondary := t.machines[0], t.machines[1]
	for _, m := range t.machines {
		script := fmt.Sprintf(drbdUp, m.Device, primary.Name, primary.Addr, secondary.Name, secondary.Addr)
		if _, err := m.Shell(ctx, script); err != nil {
			return "", err
		}
	}

	_, err := primary.Shell(ctx, drbdPromote+format("/dev/drbd0")+knfsd("sync"))
	return primary.Addr + ":/", err
}

const (
	volumeAddr = "10.94.0.100"
	// serve starts a node, and waits until it has heard from its cluster.
	serve = `
echo 'data: /mnt/data/node' >/run/node.yaml
[ ! -d /run/fast ] || echo 'fast: {data: /run/fast}' >>/run/node.yaml
$binary serve --config /run/node.yaml >>/run/log 2>&1 &
echo $! >/run/pid
until holdfast status -o json 2>/dev/null | grep -q "\"$name\""; do kill -0 $!; sleep .2; done`
)

// holdfast runs a script in which `holdfast` administers the machine's node.
func (t *turn) holdfast(ctx context.Context, m *lab.Machine, script string) (string, error) {
	const preamble = "name=%s binary=%s; holdfast() { $binary --data /mnt/data/node \"$@\"; }\n"
	binary := filepath.Join(t.lab.Dir, "holdfast")
	return m.Shell(ctx, fmt.Sprintf(preamble, m.Name, binary)+script)
}

func withAudit(start starter) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		export, err := start(ctx, t)
		if err != nil {
			return export, err
		}
		_, err = t.holdfast(ctx, t.machines[0], "holdfast export set main /data --audit opens")
		return export, err
	}
}

// startHoldfast creates a volume with three replicas, and with the given flags.
func startHoldfast(flags string) starter {
	return func(ctx context.Context, t *turn) (string, error) {
		install := exec.CommandContext(ctx, "cp", t.server.binary, filepath.Join(t.lab.Dir, "holdfast"))
		if out, err := install.CombinedOutput(); err != nil {
			return "", fmt.Errorf("copy the binary: %w: %s", err, out)
		}

		first := t.machines[0]
		for _, machine := range t.machines {
			enter := "init --cluster bench"
			if machine != first {
				out, err := t.holdfast(ctx, first, "holdfast node add -o json 2>>/run/log")
				if err != nil {
					return "", err
				}
				var token api.TokenResult
				if err := json.Unmarshal([]byte(out), &token); err != nil {
					return "", fmt.Errorf("decode the token %q: %w", out, err)
				}
				enter = fmt.Sprintf("join %s --token %s", token.Address, token.Token)
			}

			command := fmt.Sprintf("holdfast %s --name $name --peer %s:7420 --no-start", enter, machine.Addr)
			if _, err := t.holdfast(ctx, machine, format(machine.Device)+command+serve); err != nil {
				return "", err
			}
		}

		// The first machine leads, as it does for DRBD, so that it has a CPU without the client.
		const create = `holdfast volume create main --copies 3 --address %s/24 --device %s --prefer %s %s
holdfast export add main /data --mode 0777 --client 10.94.0.0/24:rw,no_root_squash`
		_, err := t.holdfast(ctx, first, fmt.Sprintf(create, volumeAddr, first.Link, first.Name, flags))
		return volumeAddr + ":/data", err
	}
}
