//go:build invariants

package gateway

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
	"holdfast/internal/volume"
)

func TestAssertionsFire(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(g *Gateway, buf []byte)
		want    string
	}{
		{
			name:    "proposal number reused",
			corrupt: func(g *Gateway, _ []byte) { g.proposalCounter.Store(g.proposalCounter.Load() - 1) },
			want:    "already has a waiter",
		},
		{
			name:    "reservation lost",
			corrupt: func(g *Gateway, _ []byte) { g.reservedBytes.Store(0) },
			want:    "the waiters hold",
		},
		{
			name:    "buffer of another call",
			corrupt: func(_ *Gateway, buf []byte) { buf[len(buf)-1]++ },
			want:    "does not end with the arguments",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			h := newHarness(t)
			if _, err := h.propose(h.mkdir("first")); err != nil {
				t.Fatal(err)
			}
			record := h.mkdir("second")
			req := h.decode(record, true /* mutates */)
			buf := append(make([]byte, volume.HeadroomBytes(len(req.Rules))), record...)

			test.corrupt(h.g, buf)
			got := invariants.Catch(func() { h.must(h.g.Propose(h.conn, req, buf, nil /* done */)) })
			if !strings.Contains(string(got), test.want) {
				t.Errorf("the violation is %q, want one with %q", got, test.want)
			}
		})
	}
}
