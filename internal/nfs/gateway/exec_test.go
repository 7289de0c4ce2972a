package gateway

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

func TestExec(t *testing.T) {
	for _, tc := range []struct {
		name   string
		before func(h *harness)
		after  func(h *harness, cancel func())
		want   error
	}{
		{name: "applied", after: func(h *harness, _ func()) { h.g.Applied(h.raft.entries[0], []byte{0}, false) }},
		{name: "refused", after: func(h *harness, _ func()) {
			h.g.Applied(h.raft.entries[0], schema.Reply(schema.Refuse(cause.NotFound, "x")), false)
		}, want: cause.NotFound},
		{name: "deposed", after: func(h *harness, _ func()) { h.g.Follow() }, want: ErrInterrupted},
		{name: "canceled", after: func(_ *harness, cancel func()) { cancel() }, want: context.Canceled},
		{name: "follower", before: func(h *harness) { h.g.Follow() }, want: ErrNotServing},
		{
			name:   "not proposed",
			before: func(h *harness) { h.raft.refuse = func() error { return errRefused } },
			want:   ErrNotServing,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := newHarness(t)
			synctest.Test(t, func(t *testing.T) {
				if tc.before != nil {
					tc.before(h)
				}

				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				result := make(chan error)
				go func() { result <- h.g.Exec(ctx, volume.EntryWork, nil) }()
				synctest.Wait()

				if tc.after != nil {
					tc.after(h, cancel)
				}
				if err := <-result; !errors.Is(err, tc.want) || h.g.Waiting() != 0 {
					t.Errorf("Exec returned %v and left %d waiters, want %v and none", err, h.g.Waiting(), tc.want)
				}
			})
		})
	}
}
