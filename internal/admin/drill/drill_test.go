package drill

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// server is an in-memory NFS server with one directory and injectable faults.
type server struct {
	mu     sync.Mutex // guards the fields below
	files  map[string][]byte
	locked string // the client that holds the lock
	mounts int
	open   int // clients and files that were not closed

	rootUID uint32
	deny    error // the error returned for mounts
	refuse  error // the error returned for creating a file
	// away blocks every call until the channel is closed.
	away chan struct{}
	// drop is the number (from 1) of the write that is acknowledged but discarded, and fail is the
	// number of the write that fails.
	drop, fail, writes int
}

func (s *server) call(ctx context.Context) error {
	s.mu.Lock()
	away := s.away
	s.mu.Unlock()
	if away == nil {
		// Simulate disk latency.
		away = make(chan struct{})
		time.AfterFunc(time.Millisecond, func() { close(away) })
	}
	select {
	case <-away:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *server) mount(ctx context.Context, cfg nfsclient.Config) (Client, error) {
	if err := s.call(ctx); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.deny != nil {
		return nil, s.deny
	}
	s.mounts++
	s.open++
	return &client{s: s, uid: cfg.Auth.UID, name: string(rune('a' + s.mounts))}, nil
}

// fails makes the server stop answering for d.
func (s *server) fails(d time.Duration) {
	away := make(chan struct{})
	s.mu.Lock()
	s.away = away
	s.mu.Unlock()
	time.Sleep(d)
	s.mu.Lock()
	s.away = nil
	s.mu.Unlock()
	close(away)
}

type client struct {
	s    *server
	uid  uint32
	name string
}

func (*client) Root() nfsclient.Handle { return "root" }

func (c *client) GetAttr(ctx context.Context, _ nfsclient.Handle) (nfsclient.Attr, error) {
	return nfsclient.Attr{UID: c.s.rootUID}, c.s.call(ctx)
}

func (c *client) OpenFile(ctx context.Context, _ nfsclient.Handle, name string, o nfsclient.OpenOptions) (File, error) {
	if err := c.s.call(ctx); err != nil {
		return nil, err
	}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if c.uid != c.s.rootUID {
		return nil, nfsstatus.ErrAccess
	}
	if c.s.refuse != nil {
		return nil, c.s.refuse
	}
	if _, ok := c.s.files[name]; !ok {
		if o.Create == nfsclient.NoCreate {
			return nil, nfsstatus.ErrNoEnt
		}
		c.s.files[name] = make([]byte, slots*RecordBytes)
	}
	c.s.open++
	return &file{c: c, name: name}, nil
}

func (c *client) Remove(ctx context.Context, _ nfsclient.Handle, name string) error {
	if err := c.s.call(ctx); err != nil {
		return err
	}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	delete(c.s.files, name)
	return nil
}

func (*client) Stats() nfsclient.Stats { return nfsclient.Stats{Reconnects: 1} }

func (c *client) Close(ctx context.Context) error {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.s.open--
	return ctx.Err()
}

type file struct {
	nfsclient.File // the methods that are never called
	c              *client
	name           string
}

func (f *file) Write(ctx context.Context, p []byte, off uint64) error {
	if err := f.c.s.call(ctx); err != nil {
		return err
	}
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	f.c.s.writes++
	switch f.c.s.writes {
	case f.c.s.drop:
		return nil
	case f.c.s.fail:
		return nfsstatus.ErrIO
	}
	copy(f.c.s.files[f.name][off:], p)
	return nil
}

func (f *file) Read(ctx context.Context, p []byte, off uint64) (int, bool, error) {
	if err := f.c.s.call(ctx); err != nil {
		return 0, false, err
	}
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	return copy(p, f.c.s.files[f.name][off:]), false, nil
}

func (f *file) Lock(ctx context.Context, _ string, _ nfsclient.LockType, _, _ uint64) error {
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	f.c.s.locked = f.c.name
	return ctx.Err()
}

func (f *file) TestLock(ctx context.Context, _ string, _ nfsclient.LockType, _, _ uint64) error {
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	if f.c.s.locked != "" && f.c.s.locked != f.c.name {
		return nfsstatus.ErrDenied
	}
	return ctx.Err()
}

func (f *file) Unlock(context.Context, string, uint64, uint64) error {
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	if f.c.s.locked != f.c.name {
		return nfsstatus.ErrBadStateID
	}
	f.c.s.locked = ""
	return nil
}

func (f *file) Close(context.Context) error {
	f.c.s.mu.Lock()
	defer f.c.s.mu.Unlock()
	f.c.s.open--
	return nil
}

func TestRun(t *testing.T) {
	const outage = 300 * time.Millisecond
	for _, tt := range []struct {
		name   string
		server *server
		move   func(s *server) error
		want   string // expected in the failures; empty if no failure is expected
	}{
		{"nothing is lost", &server{rootUID: 1000}, nil, ""},
		{"write lost", &server{drop: 20}, nil, "write number 19 was acknowledged but is missing"},
		{"write fails", &server{fail: 20}, nil, "status IO"},
		{"lock lost", &server{}, func(s *server) error { s.locked = ""; return nil }, "another client could take it"},
		{"never comes back", &server{}, func(s *server) error { s.away = make(chan struct{}); return nil }, "not acknowledged within 1m0s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := tt.server
				s.files = map[string][]byte{}
				move := func(context.Context) (string, string, error) {
					s.fails(outage)
					s.mu.Lock()
					defer s.mu.Unlock()
					if tt.move != nil {
						return "a", "b", tt.move(s)
					}
					return "a", "b", nil
				}
				// Few enough writes that none is overwritten.
				res, err := Run(t.Context(), Config{Address: "h:1", Export: "/data", Moves: []Move{move}, SteadyTime: 50 * time.Millisecond, Mount: s.mount})
				if err != nil {
					t.Fatal(err)
				}
				all := strings.Join(res.Failures, "\n")
				if !strings.Contains(all, tt.want) || res.OK() != (tt.want == "") {
					t.Errorf("failures %q, want %q", res.Failures, tt.want)
				}
				if tt.want != "" {
					return
				}
				if len(res.Outages) != 1 || res.Outages[0].OutageMS < millis(outage-2*time.Millisecond) || res.Outages[0].OutageMS > millis(outage+10*time.Millisecond) {
					t.Errorf("outages %+v, want %v", res.Outages, outage)
				}
				if res.Writes < 50 || res.TypicalMS != 1 || res.Reconnects != 1 {
					t.Errorf("%+v", res)
				}
				if s.open != 0 || len(s.files) != 0 || s.locked != "" {
					t.Errorf("left behind: %d open, files %v, lock of %q", s.open, s.files, s.locked)
				}
			})
		})
	}
}

// TestCannotStart covers the conditions that prevent a drill. The error must say what to do, and
// nothing may be left behind.
func TestCannotStart(t *testing.T) {
	hangs := make(chan struct{})
	for _, tt := range []struct {
		name   string
		server *server
		move   error
		want   string
	}{
		{"not allowed", &server{deny: nfsstatus.ErrNoEnt}, nil, "--add-client '10.0.0.11:rw'"},
		{"not let in", &server{deny: &rpc.ReplyError{Denied: true, AuthStat: rpc.AuthTooWeak}}, nil, "the drill connects from 10.0.0.11, which may not mount /data"},
		{"read only", &server{refuse: nfsstatus.ErrROFS}, nil, "the option rw"},
		{"squashed", &server{refuse: nfsstatus.ErrAccess}, nil, "no_root_squash"},
		{"server does not respond", &server{away: hangs}, nil, "the NFS server at h:1 is not responding"},
		{"no node to move to", &server{}, errors.New("no node is able"), "no node is able"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := tt.server
				s.files = map[string][]byte{}
				if s.away != nil {
					s.away = make(chan struct{}) // must be created inside this synctest bubble
				}
				move := func(context.Context) (string, string, error) { return "", "", tt.move }
				_, err := Run(t.Context(), Config{Address: "h:1", From: netip.MustParseAddr("10.0.0.11"), Export: "/data", Moves: []Move{move}, Mount: s.mount})
				if err == nil || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("%v, want %q", err, tt.want)
				}
				if s.open != 0 || len(s.files) != 0 {
					t.Errorf("left behind: %d open, files %v", s.open, s.files)
				}
			})
		})
	}
}

func TestInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{files: map[string][]byte{}}
		ctx, cancel := context.WithCancel(t.Context())
		move := func(context.Context) (string, string, error) { cancel(); return "a", "b", nil }
		if _, err := Run(ctx, Config{Address: "h:1", Export: "/data", Moves: []Move{move}, Mount: s.mount}); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		if s.open != 0 || len(s.files) != 0 {
			t.Errorf("left behind: %d open, files %v", s.open, s.files)
		}
	})
}

func TestGap(t *testing.T) {
	start := time.Unix(1000, 0)
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	var l AckLog
	for _, ms := range []int{0, 10, 20, 120, 130, 400} {
		l.Add(at(ms-2), at(ms))
	}
	for _, tt := range []struct{ from, to, want int }{
		{0, 30, 100},    // the gap extends beyond the window
		{15, 130, 100},  // from 20 to 120
		{125, 500, 270}, // from 130 to 400
		{401, 450, 50},  // nothing since 400
	} {
		if got := l.Gap(at(tt.from), at(tt.to)); got != time.Duration(tt.want)*time.Millisecond {
			t.Errorf("%d to %d: %v, want %d ms", tt.from, tt.to, got, tt.want)
		}
	}
	if l.median() != 2*time.Millisecond {
		t.Errorf("median %v", l.median())
	}
}

func TestGapWindows(t *testing.T) {
	base := time.Unix(1000, 0)
	ms := func(n int) time.Time { return base.Add(time.Duration(n) * time.Millisecond) }
	tests := []struct {
		name     string
		acks     []int
		from, to int
		want     int
	}{
		{"nothing", nil, 0, 100, 100},
		{"inside", []int{0, 10, 20, 300, 310}, 5, 400, 280},
		{"outside before", []int{0, 500, 510, 520}, 505, 520, 10},
		{"outside after", []int{0, 10, 20, 500}, 0, 15, 10},
		{"reaches in", []int{0, 300, 310}, 200, 310, 300},
		{"reaches out", []int{0, 10, 300}, 5, 100, 290},
		{"not ended", []int{0, 10}, 5, 250, 240},
		{"begins with the window", []int{150, 160}, 100, 165, 50},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var l AckLog
			for _, a := range tt.acks {
				l.Add(base, ms(a))
			}
			if got := l.Gap(ms(tt.from), ms(tt.to)); got != time.Duration(tt.want)*time.Millisecond {
				t.Errorf("gap %v, want %d ms", got, tt.want)
			}
		})
	}
}

func TestGapForgetsOldest(t *testing.T) {
	var l AckLog
	base := time.Unix(1000, 0)
	for i := range maxAcks + 10 {
		l.Add(base, base.Add(time.Duration(i)*time.Second))
	}
	if l.count() > maxAcks {
		t.Errorf("%d acknowledgements are kept", l.count())
	}
	end := base.Add((maxAcks + 9) * time.Second)
	if got := l.Gap(end.Add(-time.Hour), end); got != time.Second {
		t.Errorf("gap %v", got)
	}
}
