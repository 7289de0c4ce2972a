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

// call waits as a request would: for a millisecond, or until the server is back.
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

func (c *client) OpenFile(
	ctx context.Context, _ nfsclient.Handle, name string, options nfsclient.OpenOptions,
) (File, error) {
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
		if options.Create == nfsclient.NoCreate {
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

func (f *file) Write(ctx context.Context, data []byte, offset uint64) error {
	fake := f.c.s
	if err := fake.call(ctx); err != nil {
		return err
	}

	fake.mu.Lock()
	defer fake.mu.Unlock()
	fake.writes++
	switch fake.writes {
	case fake.drop:
		return nil
	case fake.fail:
		return nfsstatus.ErrIO
	}

	copy(fake.files[f.name][offset:], data)
	return nil
}

func (f *file) Read(ctx context.Context, buffer []byte, offset uint64) (int, bool, error) {
	fake := f.c.s
	if err := fake.call(ctx); err != nil {
		return 0, false, err
	}

	fake.mu.Lock()
	defer fake.mu.Unlock()
	n := copy(buffer, fake.files[f.name][offset:])
	return n, false, nil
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
		{"lock lost", &server{}, func(s *server) error {
			s.locked = ""
			return nil
		}, "another client could take it"},
		{"never comes back", &server{}, func(s *server) error {
			s.away = make(chan struct{})
			return nil
		}, "not acknowledged within 1m0s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fake := tt.server
				fake.files = map[string][]byte{}
				move := func(context.Context) (string, string, error) {
					fake.fails(outage)
					fake.mu.Lock()
					defer fake.mu.Unlock()
					if tt.move != nil {
						return "a", "b", tt.move(fake)
					}
					return "a", "b", nil
				}

				// Few enough writes that none is overwritten.
				result, err := Run(t.Context(), Config{
					Address:    "h:1",
					Export:     "/data",
					Moves:      []Move{move},
					SteadyTime: 50 * time.Millisecond,
					Mount:      fake.mount,
				})
				if err != nil {
					t.Fatal(err)
				}

				all := strings.Join(result.Failures, "\n")
				if !strings.Contains(all, tt.want) || result.OK() != (tt.want == "") {
					t.Errorf("failures %q, want %q", result.Failures, tt.want)
				}
				if tt.want != "" {
					return
				}

				least := millis(outage - 2*time.Millisecond)
				most := millis(outage + 10*time.Millisecond)
				if len(result.Outages) != 1 || result.Outages[0].OutageMS < least || result.Outages[0].OutageMS > most {
					t.Errorf("outages %+v, want %v", result.Outages, outage)
				}
				if result.Writes < 50 || result.TypicalMS != 1 || result.Reconnects != 1 {
					t.Errorf("got %+v, want at least 50 writes, a typical time of 1 ms and one reconnect", result)
				}
				if fake.open != 0 || len(fake.files) != 0 || fake.locked != "" {
					t.Errorf("left behind: %d open, files %v, lock of %q; want nothing",
						fake.open, fake.files, fake.locked)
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
		{
			"not allowed",
			&server{deny: nfsstatus.ErrNoEnt},
			nil,
			"export set main /srv/data --add-client '10.0.0.11:rw'",
		},
		{
			"not let in",
			&server{deny: &rpc.ReplyError{Denied: true, AuthStat: rpc.AuthTooWeak}},
			nil,
			"the drill connects from 10.0.0.11, which may not mount /data",
		},
		{"read only", &server{refuse: nfsstatus.ErrROFS}, nil, "the option rw"},
		{
			"squashed",
			&server{refuse: nfsstatus.ErrAccess},
			nil,
			"`holdfast export add main /srv/drill --mode 0777 --client '10.0.0.11:rw'`",
		},
		{"server does not respond", &server{away: hangs}, nil, "the NFS server at h:1 is not responding"},
		{"no node to move to", &server{}, errors.New("no node is able"), "no node is able"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fake := tt.server
				fake.files = map[string][]byte{}
				if fake.away != nil {
					fake.away = make(chan struct{}) // must be created inside this synctest bubble
				}
				move := func(context.Context) (string, string, error) { return "", "", tt.move }

				_, err := Run(t.Context(), Config{
					Address:  "h:1",
					Volume:   "main",
					NFS4Root: "/srv",
					From:     netip.MustParseAddr("10.0.0.11"),
					Export:   "/data",
					Moves:    []Move{move},
					Mount:    fake.mount,
				})
				if err == nil || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("Run: got %v, want an error with %q", err, tt.want)
				}
				if fake.open != 0 || len(fake.files) != 0 {
					t.Errorf("left behind: %d open, files %v; want nothing", fake.open, fake.files)
				}
			})
		})
	}
}

func TestInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := &server{files: map[string][]byte{}}
		ctx, cancel := context.WithCancel(t.Context())
		move := func(context.Context) (string, string, error) {
			cancel()
			return "a", "b", nil
		}

		_, err := Run(ctx, Config{Address: "h:1", Export: "/data", Moves: []Move{move}, Mount: fake.mount})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Run: got %v, want context.Canceled", err)
		}
		if fake.open != 0 || len(fake.files) != 0 {
			t.Errorf("left behind: %d open, files %v; want nothing", fake.open, fake.files)
		}
	})
}

func TestGap(t *testing.T) {
	start := time.Unix(1000, 0)
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	var acks AckLog
	for _, ms := range []int{0, 10, 20, 120, 130, 400} {
		acks.Add(at(ms-2), at(ms))
	}

	for _, tt := range []struct{ from, to, want int }{
		{0, 30, 100},    // the gap extends beyond the window
		{15, 130, 100},  // from 20 to 120
		{125, 500, 270}, // from 130 to 400
		{401, 450, 50},  // nothing since 400
	} {
		if got := acks.LongestGap(at(tt.from), at(tt.to)); got != time.Duration(tt.want)*time.Millisecond {
			t.Errorf("%d to %d: %v, want %d ms", tt.from, tt.to, got, tt.want)
		}
	}

	if acks.median() != 2*time.Millisecond {
		t.Errorf("got the median %v, want 2ms", acks.median())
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
			var acks AckLog
			for _, a := range tt.acks {
				acks.Add(base, ms(a))
			}

			if got := acks.LongestGap(ms(tt.from), ms(tt.to)); got != time.Duration(tt.want)*time.Millisecond {
				t.Errorf("gap %v, want %d ms", got, tt.want)
			}
		})
	}
}

func TestGapForgetsOldest(t *testing.T) {
	var acks AckLog
	base := time.Unix(1000, 0)
	for i := range maxAcks + 10 {
		acks.Add(base, base.Add(time.Duration(i)*time.Second))
	}

	if acks.count() > maxAcks {
		t.Errorf("%d acknowledgements are kept, want at most %d", acks.count(), maxAcks)
	}

	end := base.Add((maxAcks + 9) * time.Second)
	if got := acks.LongestGap(end.Add(-time.Hour), end); got != time.Second {
		t.Errorf("the gap in the last hour: got %v, want 1s", got)
	}
}
