package cli

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/shutdown"
	"holdfast/internal/base/platform"
)

func newAwaitUnmount(host *machine) *cobra.Command {
	return &cobra.Command{
		Use:   "await-unmount",
		Short: "Keep the node running during a shutdown, while the nodes' machines have volumes mounted",
		Long: `holdfast-shutdown.service runs this command as root when the machine shuts down. It returns when
neither this machine nor another one that is shutting down needs this node for a mount. If a
mounted volume is no longer served, it makes the mount fail instead of hanging.

Exit code: 0 when the node may stop.`,
		Example: "  holdfast node await-unmount",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			localNode := host.internalClient()
			defer localNode.Close()

			log := slog.New(slog.NewTextHandler(host.o.errOut, nil))
			shutdown.Await(cmd.Context(), &stoppingMachine{node: localNode}, log)
			return nil
		},
	}
}

// stoppingMachine implements shutdown.Host.
type stoppingMachine struct {
	node *peerapi.Client
	// aborting and retrying have the mount points for which such a call is running.
	aborting, retrying sync.Map
}

func (m *stoppingMachine) Announce(ctx context.Context) (shutdown.View, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return peerapi.OpShutdown.Call(ctx, m.node.Conn, true /* announce */)
}

func (*stoppingMachine) MountTable() string {
	table, _ := os.ReadFile("/proc/self/mounts") // without it, there is nothing to wait for
	return string(table)
}

func (*stoppingMachine) Reaches(ctx context.Context, server netip.AddrPort) bool {
	conn, err := platform.From(ctx).Dial(ctx, "tcp", server.String(), net.Dialer{Timeout: time.Second})
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// Abort uses MNT_FORCE, which fails the waiting requests even if the mount is busy.
func (m *stoppingMachine) Abort(mount shutdown.Mount) {
	unmountInBackground(&m.aborting, mount.Point, unix.MNT_FORCE)
}

func (m *stoppingMachine) RetryUnmount(ctx context.Context, mount shutdown.Mount) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	// systemd tries once, and then has no job for the mount.
	job, err := platform.Command(ctx, "systemctl", "show", "--property=Job", "--value", "--", mount.Point).Output()
	if err == nil && len(bytes.TrimSpace(job)) == 0 {
		unmountInBackground(&m.retrying, mount.Point, 0 /* flags */)
	}
}

// unmountInBackground starts to unmount a directory, unless running has it.
func unmountInBackground(running *sync.Map, dir string, flags int) {
	if _, found := running.LoadOrStore(dir, true); found {
		return
	}

	// The call can hang, and then ends with the process.
	go func() {
		defer running.Delete(dir)
		_ = unix.Unmount(dir, flags|unix.UMOUNT_NOFOLLOW)
	}()
}
