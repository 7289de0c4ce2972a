package store

import (
	"context"
	"errors"
	"testing"
)

// fakeLog is a log whose backlog the test sets. Sync fails with err, if that is set.
type fakeLog struct {
	written, synced int64
	err             error
}

func (l *fakeLog) Backlog() (int64, int64) { return l.written, l.synced }

func (l *fakeLog) Sync() error {
	if l.err == nil {
		l.synced = l.written
	}
	return l.err
}

func TestWriteAhead(t *testing.T) {
	read := func(s Store, off int64) string {
		buf := make([]byte, 3)
		if err := s.ReadObject(1, off, buf); err != nil {
			return err.Error()
		}
		return string(buf)
	}

	const zeros = "\x00\x00\x00"
	for _, tt := range []struct {
		name   string
		change func(s Store) error
		want   string
	}{
		{"write", func(s Store) error {
			data := []byte("new")
			defer clear(data) // an entry's buffer is reused
			return s.WriteObject(1, 3, data)
		}, "new"},
		{"truncate", func(s Store) error { return s.TruncateObject(1, 3) }, zeros},
		{"punch", func(s Store) error { return s.PunchObject(1, 3, 3) }, zeros},
		{"remove", func(s Store) error { return s.RemoveObject(1) }, zeros},
	} {
		for name, end := range map[string]func(w *WriteAhead, log *fakeLog) error{
			"flush":      func(w *WriteAhead, log *fakeLog) error { return errors.Join(log.Sync(), w.Drain()) },
			"read":       func(w *WriteAhead, _ *fakeLog) error { return w.ReadObject(1, 5, make([]byte, 1)) },
			"checkpoint": func(w *WriteAhead, _ *fakeLog) error { return w.SyncObjects(context.Background()) },
		} {
			t.Run(tt.name+"/"+name, func(t *testing.T) {
				disk, log := NewMem(), &fakeLog{}
				w := NewWriteAhead(disk, log)
				if err := w.WriteObject(1, 0, []byte("oneold")); err != nil || read(disk, 3) != "old" {
					t.Fatalf("write while the log is durable: the disk holds %q, %v, want \"old\"", read(disk, 3), err)
				}

				log.written++
				if err := errors.Join(tt.change(w), w.Drain()); err != nil || read(disk, 3) != "old" {
					t.Fatalf("change before the log is durable: the disk holds %q, %v, want \"old\"",
						read(disk, 3), err)
				}
				if tt.name != "remove" && (read(w, 0) != "one" || log.synced != 0) {
					t.Errorf("read of another range: got %q with log %+v, want \"one\" without a sync", read(w, 0), log)
				}

				if err := end(w, log); err != nil || read(disk, 3) != tt.want || log.synced != log.written {
					t.Errorf("the object holds %q, want %q; log %+v; %v", read(disk, 3), tt.want, log, err)
				}
			})
		}
	}
}

func TestWriteAheadKeepsMetadataBehind(t *testing.T) {
	broken := errors.New("the log has failed")
	w := NewWriteAhead(NewMem(), &fakeLog{written: 1, err: broken})
	if err := w.FlushMeta(context.Background()); !errors.Is(err, broken) {
		t.Errorf("FlushMeta: got %v, want %v", err, broken)
	}

	snap, err := w.SnapshotMeta()
	if err == nil {
		err = snap.Scan(nil, []byte{0xff}, func(_, _ []byte) bool { return true })
	}
	if !errors.Is(err, broken) {
		t.Errorf("Scan of a snapshot: got %v, want %v", err, broken)
	}
}
