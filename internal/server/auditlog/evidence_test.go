package auditlog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/event"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func host(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}) }

// record applies a record of a user on a client, and returns it for further changes.
func (r *replica) record(user, client int, op, path string) *locate.Audited {
	r.add(path)
	added := &r.trail[len(r.trail)-1]
	added.Op = op
	added.User = fmt.Sprint(user)
	added.Client = host(client)
	added.Export = "/data"
	return added
}

// found returns the numbers of the matching records, without the gaps.
func (r *replica) found(options api.AuditOptions) (numbers []uint64) {
	options.Limit = api.MaxAuditRecords
	for _, record := range search(r.t, options, r).Records {
		if record.FirstMissing == 0 {
			numbers = append(numbers, record.Seq)
		}
	}
	return numbers
}

// FuzzRecordSize checks that no text makes a line too long, or hides it from a search.
func FuzzRecordSize(f *testing.F) {
	for _, text := range []string{
		"a", "\x01", "\xff", `"`, "\\\xff", "\u2028", "語", "\U000e0001\xff", abridge.Ellipsis,
	} {
		f.Add(text, uint16(20_000))
		f.Add(text, uint16(200))
	}
	f.Fuzz(func(t *testing.T, text string, count uint16) {
		text = strings.Repeat(text[:min(len(text), 8)], int(count))
		path := "/data/" + text + "/end"
		line := encode(api.AuditRecord{
			Time: time.Unix(1e9, 1), Volume: strings.Repeat("v", 64), Seq: math.MaxUint64, Inode: math.MaxUint64,
			Op: "bind_conn_to_session", Result: "ACCESS", Client: strings.Repeat("f", 45), Replaces: true,
			Export: text, User: text, Principal: text, Path: path, To: path, Detail: text,
		})

		var r api.AuditRecord
		if err := json.Unmarshal(line, &r); err != nil || len(line) > api.MaxAuditRecordBytes {
			t.Fatalf("the line has %d bytes and the error %v, want valid JSON of at most %d bytes",
				len(line), err, api.MaxAuditRecordBytes)
		}
		if unquote(r.Path) != path && r.PathHash != hashOf(path) {
			t.Errorf("the shortened path has the hash %q, want %q", r.PathHash, hashOf(path))
		}

		for sought, want := range map[string]bool{path: true, "/data": true, "/other": false} {
			if concerns(&r, r.Path, r.PathHash, sought) != want {
				t.Errorf("a search for %.20q matches: got %v, want %v", sought, !want, want)
			}
		}
	})
}

func TestFloodCostsOnlyItsOwnRecords(t *testing.T) {
	tests := []struct {
		name   string
		caller func(i int) (user, client int)
		blamed api.AuditLoss
	}{
		{"one user", func(int) (int, int) { return 666, 1 }, api.AuditLoss{User: "666", Client: "10.0.0.1"}},
		{"many clients", func(i int) (int, int) { return 666, i }, api.AuditLoss{User: "666"}},
		{"forged users", func(i int) (int, int) { return i, 66 }, api.AuditLoss{Client: "10.0.0.66"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			flooded := newReplica(t)
			var want []uint64
			for i := range 1500 {
				if i%20 == 0 {
					want = append(want, flooded.record(1000, 1, schema.AuditSetAttr, "/data/thesis").Seq)
				}
				user, client := test.caller(i)
				flooded.record(user, client, schema.AuditSetAttr, "/data/noise")
			}
			flooded.apply(flooded.applied)

			if got := flooded.found(api.AuditOptions{Path: "/data/thesis"}); !slices.Equal(got, want) {
				t.Errorf("the other user has the records %v, want %v", got, want)
			}
			if files, _ := list(flooded.w.Dir); flooded.bytes() > int64(flooded.spec.AuditSize)+200 ||
				len(files) > 2*fileShare {
				t.Errorf("the log has %d bytes in %d files, want at most %d in %d",
					flooded.bytes(), len(files), flooded.spec.AuditSize+200, 2*fileShare)
			}

			flooded.restart(flooded.w.Dir)
			flooded.apply(flooded.applied)
			if lost := flooded.w.Loss(); lost == nil || lost.User != test.blamed.User ||
				lost.Client != test.blamed.Client {
				t.Errorf("the loss is %+v, want %+v", lost, test.blamed)
			}

			flooded.spec.AuditSize *= 2
			if lost := flooded.w.Loss(); lost != nil {
				t.Errorf("after raising the size, the loss is %+v, want none", lost)
			}
		})
	}
}

func TestExpiredRecordsGoQuietly(t *testing.T) {
	for _, users := range []int{1, 5} {
		for _, interval := range []time.Duration{40 * time.Minute, 24 * time.Hour} {
			r := newReplica(t)
			for i := range 800 {
				r.record(i%users, i%users, changeOps[i%3], "/data/f").Time = int64(i) * int64(interval)
			}
			r.apply(r.applied)

			got := r.found(api.AuditOptions{})
			if got[0] == 1 || len(got) != int(r.applied-got[0]+1) || r.w.Loss() != nil {
				t.Errorf("%d users, every %v: got the records %v and the loss %+v, want only the newest, "+
					"no gap and no loss", users, interval, got, r.w.Loss())
			}
		}
	}
}

func TestLongRecordIsForwardedWithItsNeighbors(t *testing.T) {
	for limit, want := range map[int]string{2048: "remove", 400: "gap"} {
		r := newReplica(t)
		s := &service{limit: limit}
		r.spec.AuditTo = "journal"
		r.ctx = platform.With(t.Context(), s)
		r.add("/" + strings.Repeat("\x01", 60_000))
		r.apply(2)

		if len(s.messages) != 2 || !strings.Contains(s.messages[0], want) || !strings.Contains(s.messages[1], "/f2") {
			t.Errorf("with messages of up to %d bytes, the journal has %q, want a %s and then /f2",
				limit, s.messages, want)
		}
	}
}

func TestSearchFindsEveryRemoval(t *testing.T) {
	r := newReplica(t)
	rename := func(from, to, kind string) *locate.Audited {
		a := r.record(1, 1, schema.AuditRename, from)
		a.NewPath = to
		a.Detail = kind
		a.Ino = schema.Ino(100 + a.Seq)
		return a
	}

	rename("/data/new", "/data/replaced", "file").Replaced = 7
	rename("/data/new", "/data/by-1.0", "file, replacing another")
	rename("/data/open", "/data/.nfs0001", "file")
	rename("/data/moved", "/data/x", "file")
	r.record(1, 1, schema.AuditRemove, "/data/x")
	rename("/data/dir", "/data/d2", "directory")
	rename("/data/d2", "/data/d3", "directory")
	r.record(1, 1, schema.AuditRemove, "/data/d3/below")
	r.record(1, 1, schema.AuditRemove, "inode 9/too-deep").Export = "/deep"
	r.record(1, 1, schema.AuditAdmin, "/rolled").Replaced = schema.RootIno
	r.apply(r.applied)

	for path, want := range map[string]string{
		"/data/replaced": "1", "/data/by-1.0": "2", "/data/open": "3", "/data/moved": "5", "/data/dir/below": "8",
		"/deep/a/b": "9", "/rolled/f": "10", "/data/new": "", "/data/dir/other": "", "": "1 2 3 5 8 9 10",
	} {
		wantFound(t, want, api.AuditOptions{Path: path, Op: "remove"}, r)
	}
}

func TestUnknownPathsBuryNoMatch(t *testing.T) {
	r := newReplica(t)
	r.record(1, 1, schema.AuditRemove, "/data/thesis")
	for range 5 {
		r.record(1, 1, schema.AuditRemove, "inode 9/too-deep")
	}
	r.apply(r.applied)

	wantFound(t, "... 1", api.AuditOptions{Path: "/data/thesis", Limit: 3}, r)
	wantFound(t, "... 4 5 6", api.AuditOptions{Path: "/data", Limit: 3}, r)
}

func TestFetchFillsGaps(t *testing.T) {
	early := newReplica(t)
	late := newReplica(t)
	fresh := newReplica(t)
	early.apply(200)
	early.applied = 300
	early.apply(400)
	late.applied = 210
	late.apply(400)
	fresh.apply(3)
	fresh.applied = 390
	fresh.apply(400)

	pages := 0
	peers := map[uint64]Peer{1: late.w.Supply, 2: func(ctx context.Context, r Range) (Page, error) {
		pages++
		if pages == 3 {
			return Page{}, errors.New("down")
		}
		return early.w.Supply(ctx, r)
	}}
	if failed, err := fresh.w.Fetch(t.Context(), peers); err != nil || failed[2] == nil {
		t.Fatalf("the interrupted fetch: got the failures %v and %v, want a failure of peer 2 and no error",
			failed, err)
	}

	fresh.restart(fresh.w.Dir)
	fresh.apply(401)
	if failed, err := fresh.w.Fetch(t.Context(), peers); err != nil || len(failed) > 0 {
		t.Fatalf("the second fetch: got the failures %v and %v, want none and no error", failed, err)
	}

	fresh.apply(402)
	wantFound(t, "[201-210] 402", api.AuditOptions{Path: "/f402"}, fresh)
	if got := fresh.found(api.AuditOptions{}); len(got) != 392 {
		t.Errorf("the log has %d records, want 392: %v", len(got), got)
	}

	before := pages
	if _, err := fresh.w.Fetch(t.Context(), peers); err != nil || pages != before {
		t.Errorf("fetching records that no copy has: got %d more requests and %v, want none and no error",
			pages-before, err)
	}
}

// A crash while files are split or joined leaves lines in two of them.
func TestOverlappingFiles(t *testing.T) {
	r := newReplica(t)
	r.apply(1)
	r.applied = 5
	r.apply(6)

	rest := slices.Concat(encode(api.AuditRecord{Seq: 5}), encode(api.AuditRecord{Seq: 6}))
	if err := os.WriteFile(pathOf(r.w.Dir, 5), rest, 0o600); err != nil {
		t.Fatal(err)
	}

	wantFound(t, "1 [2-4] 5 6", api.AuditOptions{}, r)
}

func TestBacklogSlowsItsClient(t *testing.T) {
	r := newReplica(t)
	for _, client := range []int{1, 1, 1, 2} {
		r.record(0, client, schema.AuditCreate, "/data/f")
	}
	r.apply(r.applied)
	if r.w.ShouldDelay(host(1)) {
		t.Error("a client is slowed without a backlog")
	}

	r.applied += slowingBacklog
	if !r.w.ShouldDelay(host(1)) || r.w.ShouldDelay(host(2)) {
		t.Errorf("slowed: the busy client %v, the other %v; want true, false",
			r.w.ShouldDelay(host(1)), r.w.ShouldDelay(host(2)))
	}
}

func (r *replica) Exports() []schema.Export { return nil }

func TestFloodOfOpensHidesNoOthers(t *testing.T) {
	var logErr error
	var logged strings.Builder
	var lost api.AuditLoss
	collector := &Collector{
		Volume: newReplica(t),
		Events: func() []event.Event { return nil },
		Now:    func() time.Time { return time.Unix(1, 0) },
		OnLoss: func(l api.AuditLoss) { lost = l },
		Exec: func(_ context.Context, payload []byte) error {
			if logErr == nil {
				logged.Write(payload)
			}
			return logErr
		},
	}

	opens := func(count int, user string, status nfsstatus.Status) {
		for range count {
			collector.Add([]schema.AuditRecord{{Op: schema.AuditOpen, Client: host(1), User: user, Status: status}})
		}
	}

	opens(2000, "mallory", nfsstatus.ErrAccess)
	opens(2000, "mallory", nfsstatus.OK)
	if !collector.ShouldDelay(host(1)) || collector.ShouldDelay(host(2)) {
		t.Errorf("slowed: the busy client %v, the other %v; want true, false",
			collector.ShouldDelay(host(1)), collector.ShouldDelay(host(2)))
	}

	logErr = cause.NoSpace
	if collector.Flush(t.Context()) == nil || collector.ShouldDelay(host(1)) {
		t.Error("with a full disk, Flush succeeded or the client is slowed; want an error and no slowing")
	}

	opens(100_000, "mallory", nfsstatus.OK)
	opens(1, "alice", nfsstatus.OK)
	opens(1, "alice", nfsstatus.ErrAccess)

	logErr = nil
	if err := errors.Join(collector.Flush(t.Context()), collector.Flush(t.Context())); err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(logged.String(), "alice"); got != 2 {
		t.Errorf("%d of the other user's records were logged, want 2", got)
	}
	hasGap := strings.Contains(logged.String(), "opens were not recorded")
	if lost.User != "mallory" || !hasGap {
		t.Errorf("got the loss %+v, gap logged: %v; want a loss by mallory and a gap", lost, hasGap)
	}
}
