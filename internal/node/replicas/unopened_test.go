package replicas

import (
	"errors"
	"syscall"
	"testing"

	"holdfast/internal/node/disk"
	"holdfast/internal/raft/core"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
)

func TestWhyUnopened(t *testing.T) {
	for _, tt := range []struct {
		name   string
		err    error
		listed bool
	}{
		{name: "still opening", listed: true},
		{name: "full disk", err: syscall.ENOSPC, listed: true},
		{name: "no permission", err: syscall.EACCES, listed: true},
		{name: "a bug", err: errors.New("panic: index out of range"), listed: true},
		{name: "its disk was missing at the last attempt", err: &disk.UnusableError{}, listed: true},
		{name: "its former fast part is not mounted", err: errMountFormerFast, listed: true},
		{name: "a read has failed", err: store.Unreadable("get", syscall.EIO), listed: true},
		{name: "a read of the log has failed", err: &wal.PayloadError{Unreadable: true}, listed: true},
		{name: "damaged payload", err: &wal.PayloadError{}},
		{name: "damaged metadata", err: store.Unreadable("get", errors.New("checksum mismatch"))},
		{name: "damaged log", err: wal.ErrCorrupt},
		{name: "deleted files", err: core.ErrFilesGone},
	} {
		published := report{state: closed, assignment: assigned, err: tt.err}
		if why := published.whyUnopened(); (why != "") != tt.listed {
			t.Errorf("%s: the reason is %q; want one: %t", tt.name, why, tt.listed)
		}
	}
}
