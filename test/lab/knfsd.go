package lab

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"

	"holdfast/test/lab/work"
)

// KnfsdMissing returns the reason why the kernel's NFS server cannot run here, or "" if it can.
func KnfsdMissing() string {
	if _, err := exec.LookPath("rpc.nfsd"); err != nil {
		return "the programs of the kernel's NFS server are not here; apt-get install nfs-kernel-server"
	}
	return ""
}

const knfsdScript = `mkdir -p /tmp/lib /mnt/data; ln -s /usr/lib/uml/modules /tmp/lib/modules
modprobe -d /tmp -a nfsd ext4
mknod /tmp/disk b 98 0; mount -t ext4 /tmp/disk /mnt/data; chmod 777 /mnt/data
mount -t nfsd none /proc/fs/nfsd
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
rpcbind -w
exportfs -i -o rw,sync,no_root_squash,no_subtree_check,fsid=0 '*:/mnt/data'
rpc.mountd
rpc.nfsd --grace-time 10 -N 3 8
until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`

// Knfsd is the Linux NFSv4 server, running unreplicated on ext4 in a guest. It is at a disadvantage
// as a baseline, because disk and network I/O cost more in a user-mode kernel than in a host
// process.
type Knfsd struct {
	guest *Guest
}

// StartKnfsd starts the server with a disk of diskBytes bytes whose writes are synchronous on the
// host.
func (l *Lab) StartKnfsd(ctx context.Context, diskBytes int64) (*Knfsd, error) {
	disk := filepath.Join(l.Dir, "knfsd.disk")
	mkfs := exec.CommandContext(ctx, "mkfs.ext4", "-q", "-b4096", "-m0", "-Elazy_itable_init=0", disk, fmt.Sprint(diskBytes/4096))
	if out, err := mkfs.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("make the disk of knfsd: %w\n%s", err, out)
	}
	g, err := l.startGuest(ctx, "ubd0s="+disk)
	if err != nil {
		return nil, err
	}
	if err := AwaitGuests(ctx, []*Guest{g}); err != nil {
		return nil, err
	}
	if err := g.Run(ctx, "shell", work.ShellArgs{Script: knfsdScript}, nil); err != nil {
		return nil, fmt.Errorf("start knfsd: %w", err)
	}
	return &Knfsd{guest: g}, nil
}

// Export implements Server.
func (k *Knfsd) Export() Export { return Export{Addr: k.guest.Addr, Path: "/", Port: 2049} }

// Processes implements Server.
func (k *Knfsd) Processes() []*Process { return []*Process{k.guest.process()} }
