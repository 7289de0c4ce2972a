package replica

import (
	"errors"
	"testing"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
)

// memIncarnations is an IncarnationStore in memory.
type memIncarnations struct {
	n   uint64
	err error
}

func (m *memIncarnations) Incarnation() uint64 { return m.n }

func (m *memIncarnations) SetIncarnation(n uint64) error {
	if m.err == nil {
		m.n = n
	}
	return m.err
}

// TestIncarnations starts a replica with its own files, another member's files, and the files of
// another incarnation.
func TestIncarnations(t *testing.T) {
	broken := errors.New("disk is broken")
	files := func(group string, member transport.MemberID, incarnation uint64) *durable.Meta {
		return &durable.Meta{Files: durable.Files{Group: group, Member: member, Incarnation: incarnation}}
	}
	for _, tt := range []struct {
		name  string
		meta  *durable.Meta
		known memIncarnations
		want  error
		next  uint64 // the incarnation that starts if the files are missing
		noted uint64
	}{
		{name: "none", known: memIncarnations{n: 3}, next: 4, noted: 3},
		{name: "its own", meta: files("g", 1, 3), known: memIncarnations{n: 3}, next: 4, noted: 3},
		{
			name:  "of an earlier incarnation",
			meta:  files("g", 1, 2),
			known: memIncarnations{n: 3},
			want:  durable.ErrOldFiles,
			noted: 3,
		},
		{
			name:  "of one that was not noted yet",
			meta:  files("g", 1, 4),
			known: memIncarnations{n: 3},
			next:  5,
			noted: 4,
		},
		{
			name:  "that cannot be noted",
			meta:  files("g", 1, 4),
			known: memIncarnations{n: 3, err: broken},
			want:  broken,
			noted: 3,
		},
		{name: "of another member", meta: files("g", 2, 0), want: durable.ErrForeignFiles},
		{name: "of the same number in another group", meta: files("h", 1, 0), want: durable.ErrForeignFiles},
		{name: "without an owner", meta: &durable.Meta{}, want: durable.ErrForeignFiles},
	} {
		t.Run(tt.name, func(t *testing.T) {
			log := &durabletest.MemLog{}
			meta := &durabletest.MemMeta{Saved: tt.meta}
			if tt.meta != nil {
				log.State.Term = 7
				tt.meta.Conf.Voters = []uint64{1, 2, 3}
			}
			cfg, err := Config{
				Group:        "g",
				ID:           1,
				Peers:        []transport.MemberID{1, 2, 3},
				Log:          log,
				Meta:         meta,
				Incarnations: &tt.known,
				StateMachine: durabletest.NewToySM(),
				Transport:    noTransport{},
				Clock:        wallClock{},
				Fatal:        func(error) {},
				Logger:       quiet,
			}.withDefaults()
			if err != nil {
				t.Fatal(err)
			}

			start, err := load(cfg)
			if !errors.Is(err, tt.want) {
				t.Fatalf("load returns %v, want %v", err, tt.want)
			}
			if err == nil && start.Files.Incarnation != tt.next {
				t.Errorf("incarnation %d begins, want %d", start.Files.Incarnation, tt.next)
			}
			if tt.known.n != tt.noted {
				t.Errorf("incarnation %d is noted, want %d", tt.known.n, tt.noted)
			}
			want := durable.Files{Group: "g", Member: 1, Incarnation: tt.noted}
			if m, _ := meta.Load(); m != nil && err == nil && m.Files != want {
				t.Errorf("the files are %+v, want %+v", m.Files, want)
			}
		})
	}
}
