package volumeserver

import (
	"bufio"
	"context"
	"errors"
	"io"
	"sync"

	"holdfast/internal/base/wait"
	"holdfast/internal/volume/backup"
)

// backupBuffer is how many bytes of a backup are passed on at a time.
const backupBuffer = 1 << 20

// errInterrupted is returned if a panic interrupts a full read of the replica.
var errInterrupted = errors.New("this node's copy has stopped")

// Backup writes a backup of this replica. Close interrupts it without waiting for w, because a slow
// reader must not keep a disk from being unmounted.
func (s *Server) Backup(ctx context.Context, w io.Writer, o backup.Options) error {
	from, to := io.Pipe()
	var reading sync.WaitGroup
	failed := errInterrupted
	wait.Go(s.ctx, &reading, func() {
		defer to.Close()
		failed = s.users.Do(ctx, func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { to.Close() })()
			_, err := backup.Write(ctx, s.volume, to, o)
			return err
		})
	})
	_, err := bufio.NewReaderSize(from, backupBuffer).WriteTo(w)
	from.Close()
	if reading.Wait(); err != nil {
		return err
	}
	return failed
}
