package volumeserver

import (
	"context"
	"errors"
	"io"
	"sync"

	"holdfast/internal/base/wait"
	"holdfast/internal/volume/backup"
)

// passBytes is how many bytes whileOpen passes on at a time.
const passBytes = 1 << 20

var passBuffers = sync.Pool{New: func() any { return new([passBytes]byte) }}

// errInterrupted is returned if a panic interrupts a full read of the replica.
var errInterrupted = errors.New("this node's copy has stopped")

// Backup writes a backup of this replica.
func (s *Server) Backup(ctx context.Context, w io.Writer, o backup.Options) error {
	o.Repair, o.AdmitSpool = s.healer.Repair, s.space.guard().Admit
	return s.whileOpen(ctx, w, func(ctx context.Context, w io.Writer) error {
		_, err := backup.Write(ctx, s.volume, w, o)
		return err
	})
}

// whileOpen calls write, which reads the replica, and passes its output to w. Close interrupts
// write without waiting for w, because a slow reader must not keep a disk from being unmounted.
func (s *Server) whileOpen(ctx context.Context, w io.Writer, write func(ctx context.Context, w io.Writer) error) error {
	from, to := io.Pipe()
	var reading sync.WaitGroup
	failed := errInterrupted
	wait.Go(s.ctx, &reading, func() {
		defer to.Close()
		failed = s.users.Do(ctx, func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { to.Close() })()
			return write(ctx, to)
		})
	})
	buf := passBuffers.Get().(*[passBytes]byte)
	defer passBuffers.Put(buf)
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, from, buf[:]) // without ReadFrom, so that buf is used
	from.Close()
	if reading.Wait(); err != nil {
		return err
	}
	return failed
}
