package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// GaneshaMissing returns the reason why Ganesha cannot run here, or "" if it can.
func GaneshaMissing() string {
	if _, err := exec.LookPath("ganesha.nfsd"); err != nil {
		return "NFS-Ganesha is not here; apt-get install nfs-ganesha nfs-ganesha-vfs"
	}
	if vfs, _ := filepath.Glob("/usr/lib/*/ganesha/libfsalvfs.so"); len(vfs) == 0 {
		return "NFS-Ganesha has no VFS back end here; apt-get install nfs-ganesha-vfs"
	}
	return ""
}

// GaneshaConfig is the format of Ganesha's configuration. Its arguments are the directory for
// recovery records and the directory to export as /data.
const GaneshaConfig = `NFS_CORE_PARAM {
	Protocols = 3, 4; NFS_Port = 2049; MNT_Port = 20048;
	Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; mount_path_pseudo = true;
}
NFSV4 { Graceless = true; RecoveryRoot = %[1]q; Minor_Versions = 0, 1, 2; Only_Numeric_Owners = true; }
NFS_KRB5 { Active_krb5 = false; }
EXPORT { Export_Id = 1; Path = %[2]q; Pseudo = "/data"; Access_Type = RW; Squash = No_Root_Squash; SecType = sys;
	FSAL { Name = VFS; } }
LOG { Default_Log_Level = EVENT; }
`

// ganeshaScript runs its arguments alongside rpcbind, without which Ganesha refuses to serve NFSv3.
// It runs in the mount namespace created by "ip netns exec", so the socket in /run is private.
const ganeshaScript = `mount -t tmpfs none /run && { rpcbind -f & } &&
for i in $(seq 500); do [ -S /run/rpcbind.sock ] && break; sleep 0.01; done; exec "$0" "$@"`

// Ganesha is a single unreplicated NFS-Ganesha node that exports a host directory. It is the
// baseline for measurements and validates the workloads themselves.
type Ganesha struct {
	// Process is the server process, which provides its log and CPU time.
	Process *Process
	// Dir is the exported directory.
	Dir  string
	addr string
}

// StartGanesha starts Ganesha on its own node, with its data in the lab's directory.
func (l *Lab) StartGanesha(ctx context.Context) (*Ganesha, error) {
	dir := filepath.Join(l.Dir, "ganesha")
	data := filepath.Join(dir, "data")
	recovery := filepath.Join(dir, "recovery")
	for _, d := range []string{data, recovery} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return nil, err
		}
	}

	// Give the export's root the same permissions as the root of a new volume.
	if err := os.Chmod(data, 0o777); err != nil {
		return nil, err
	}

	config := filepath.Join(dir, "ganesha.conf")
	if err := os.WriteFile(config, fmt.Appendf(nil, GaneshaConfig, recovery, data), 0o644); err != nil {
		return nil, err
	}

	ganesha := &Ganesha{Dir: data, addr: "10.94.0.40"}
	netns, err := l.Net.AddNode("ganesha", ganesha.addr)
	if err != nil {
		return nil, err
	}

	log := filepath.Join(dir, "log")
	ganesha.Process, err = startProcess(l.spawn, netns, "ganesha", log,
		"sh", "-c", ganeshaScript, "ganesha.nfsd", "-F", "-f", config, "-L", log, "-p", filepath.Join(dir, "pid"))
	if err != nil {
		return nil, err
	}
	l.onClose(ganesha.Process.Kill)

	ctx, cancel := context.WithTimeout(ctx, formTimeout)
	defer cancel()
	if err := l.AwaitPort(ctx, ganesha.Process, fmt.Sprintf("%s:%d", ganesha.addr, ganesha.Export().Port)); err != nil {
		return nil, err
	}
	return ganesha, nil
}

// Export implements Server.
func (g *Ganesha) Export() Export {
	return Export{Addr: g.addr, Path: "/data", Port: 2049, MountPort: 20048}
}

// AwaitPort waits until a process accepts connections. It polls, because there is no cross-process
// notification.
func (l *Lab) AwaitPort(ctx context.Context, process *Process, addr string) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()

	for {
		if conn, err := l.Net.Dial(ctx, addr); err == nil {
			return conn.Close()
		}
		select {
		case <-process.Done():
			return fmt.Errorf("%s ended (%v); its log:\n%s", process.Name, process.err, process.tail(20))
		case <-ctx.Done():
			return fmt.Errorf("%s does not accept connections on %s: %w; its log:\n%s",
				process.Name, addr, ctx.Err(), process.tail(20))
		case <-tick.C:
		}
	}
}
