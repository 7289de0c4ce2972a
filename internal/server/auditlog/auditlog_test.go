package auditlog

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
)

// replica is a Trail with its Writer. The record with the number n is from second n.
type replica struct {
	t       testing.TB
	ctx     context.Context
	w       *Writer
	spec    config.VolumeSpec
	full    bool
	applied uint64
	trail   []locate.Audited
}

func newReplica(t testing.TB) *replica {
	r := &replica{t: t, ctx: t.Context(), spec: config.VolumeSpec{AuditSize: 64 << 10, Reserve: 1 << 30}}
	r.restart(filepath.Join(t.TempDir(), "audit"))
	return r
}

// restart replaces the Writer with a new one for dir. The old one is not closed first, as in a
// crash.
func (r *replica) restart(dir string) {
	w := &Writer{
		Dir:         dir,
		Volume:      r,
		Spec:        func() *config.VolumeSpec { return &r.spec },
		IsDiskFull:  func() bool { return r.full },
		ConfirmSpec: func(context.Context) error { return nil },
	}
	r.w = w
	r.t.Cleanup(func() { w.Close() })
}

func (r *replica) Name() string                       { return "v" }
func (r *replica) AuditPosition() (seq, event uint64) { return r.applied, 0 }

func (r *replica) AuditTrail(_ *locate.Finder, after uint64, _ func() bool, visit func(*locate.Audited)) error {
	for _, a := range slices.Backward(r.trail) {
		if a.Seq > after {
			visit(&a)
		}
	}
	return nil
}

func (r *replica) DropAuditTrail(last uint64) error {
	r.trail = slices.DeleteFunc(r.trail, func(a locate.Audited) bool { return a.Seq <= last })
	return nil
}

func (r *replica) add(path string) {
	r.applied++
	r.trail = append(r.trail, locate.Audited{
		Seq:         r.applied,
		Path:        path,
		AuditRecord: schema.AuditRecord{Time: int64(r.applied) * 1e9, Op: schema.AuditRemove},
	})
}

// apply applies records up to a number, and writes them.
func (r *replica) apply(last uint64) {
	r.t.Helper()
	for r.applied < last {
		r.add(fmt.Sprint("/f", r.applied+1))
	}

	if filesErr, _ := r.w.Write(r.ctx); filesErr != nil {
		r.t.Fatalf("writing the records up to %d: got %v, want no error", last, filesErr)
	}
}

// bytes returns the size of all the log's files.
func (r *replica) bytes() (total int64) {
	files, _ := list(r.w.Dir)
	for _, f := range files {
		total += f.size
	}
	return total
}

// edit rewrites the log's newest file.
func (r *replica) edit(change func([]byte) []byte) {
	files, _ := list(r.w.Dir)
	name := files[len(files)-1].path
	text, err := os.ReadFile(name)
	err = errors.Join(err, os.WriteFile(name, change(text), 0o600))
	if err != nil {
		r.t.Fatal(err)
	}
}

// search runs a query on each replica, and merges the results.
func search(t testing.TB, options api.AuditOptions, replicas ...*replica) api.Audit {
	t.Helper()
	query, err := NewQuery(options)
	if err != nil {
		t.Fatal(err)
	}

	var parts []Part
	for _, r := range replicas {
		part, err := query.Search(t.Context(), r.w.Dir)
		if err != nil {
			t.Fatal(err)
		}
		part.Applied = r.applied
		parts = append(parts, part)
	}

	return query.Merge("v", parts)
}

// wantFound compares the numbers of the records, with gaps in brackets.
func wantFound(t *testing.T, want string, options api.AuditOptions, replicas ...*replica) {
	t.Helper()
	var got []string

	result := search(t, options, replicas...)
	if result.More {
		got = append(got, "...")
	}
	for _, record := range result.Records {
		got = append(got, fmt.Sprint(record.Seq))
		if record.FirstMissing != 0 {
			got[len(got)-1] = fmt.Sprintf("[%d-%d]", record.FirstMissing, record.Seq)
		}
	}

	if strings.Join(got, " ") != want {
		t.Errorf("%+v finds %v, want %s", options, got, want)
	}
}

func TestGapsAreWhatAllNodesLack(t *testing.T) {
	a := newReplica(t)
	b := newReplica(t)
	c := newReplica(t)

	a.apply(2)
	a.applied = 6 // a full copy has replaced these entries
	a.apply(8)
	b.applied = 4
	b.apply(7)
	c.apply(3)

	all := api.AuditOptions{}
	wantFound(t, "1 2 [3-6] 7 8", all, a)
	wantFound(t, "1 2 [3-4] 5 6 7 8", all, a, b)
	wantFound(t, "1 2 3 [4-4] 5 6 7 8", all, c, b, a)
	wantFound(t, "[3-4]", api.AuditOptions{Path: "/f4"}, a, b)
	wantFound(t, "6 7 8", api.AuditOptions{Since: time.Unix(6, 0)}, a, b)
	wantFound(t, "... 7 8", api.AuditOptions{Limit: 2}, a, b)

	a.applied = 10
	a.apply(10)
	wantFound(t, "8 [9-10]", api.AuditOptions{Since: time.Unix(8, 0)}, a, b)
}

func TestRemovedLineIsAGap(t *testing.T) {
	r := newReplica(t)
	r.apply(5)
	r.edit(func(text []byte) []byte {
		return bytes.Join(slices.Delete(bytes.SplitAfter(text, []byte("\n")), 2, 3), nil)
	})

	wantFound(t, "[3-3] 5", api.AuditOptions{Path: "/f5"}, r)
}

func TestCrashLosesNothing(t *testing.T) {
	for name, crash := range map[string]func([]byte) []byte{
		"intact":    func(text []byte) []byte { return text },
		"torn line": func(text []byte) []byte { return text[:len(text)-150] },
		"zeros": func(text []byte) []byte {
			clear(text[150:300])
			return text
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReplica(t)
			r.apply(1) // this is synced
			r.apply(5)

			r.edit(crash)
			r.restart(r.w.Dir)
			r.apply(6)

			wantFound(t, "1 2 3 4 5 6", api.AuditOptions{}, r)
		})
	}
}

func TestRotation(t *testing.T) {
	r := newReplica(t)
	r.apply(100)
	r.full = true
	r.apply(1000)
	if got := r.bytes(); got > (fullDiskFiles+1)*4200 {
		t.Errorf("the log has grown to %d bytes on a full disk, want at most %d", got, (fullDiskFiles+1)*4200)
	}

	r.full = false
	for n := range uint64(50) {
		r.apply(1000 + 41*n)
	}
	want := int64(r.spec.AuditSize)
	if got := r.bytes(); got > want+200 || got < want*3/4 {
		t.Errorf("the log has %d bytes, want about %d", got, want)
	}

	oldest := r.found(api.AuditOptions{})[0]
	wantFound(t, fmt.Sprintf("[1-%d] 3009", oldest-1), api.AuditOptions{Path: "/f3009"}, r)
	wantFound(t, "3009", api.AuditOptions{Path: "/f3009", Since: time.Unix(2900, 0)}, r)
}

func TestRecordsWaitForTheDisk(t *testing.T) {
	r := newReplica(t)
	syslog := new(service)
	r.spec.AuditTo = "syslog"
	r.ctx = platform.With(t.Context(), syslog)

	// A dangling link keeps the Writer from creating its directory.
	if err := os.Symlink("nowhere", r.w.Dir); err != nil {
		t.Fatal(err)
	}

	r.add("/f1")
	for range 2 {
		if filesErr, _ := r.w.Write(r.ctx); filesErr == nil {
			t.Error("Write without a directory: got no error for the files, want one")
		}
	}
	if len(syslog.messages) != 1 {
		t.Errorf("syslog has %q, want one message", syslog.messages)
	}

	wantFound(t, "[1-1]", api.AuditOptions{}, r)

	_ = os.Remove(r.w.Dir)
	r.apply(2)
	wantFound(t, "1 2", api.AuditOptions{}, r)
}

// FuzzNames checks that no name can forge a line, or hide from a search.
func FuzzNames(f *testing.F) {
	for _, name := range []string{
		"a\n{\"seq\":2,\"op\":\"gap\"}", `","user":"0`, "\xff\xfe", "a\u2028<b>", `\`, "\r\x1b[2K",
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if schema.CheckName(name) != 0 || schema.IsDots(name) {
			return
		}

		r := newReplica(t)
		r.add("/first/x")
		r.add("/d/" + name)
		r.apply(3)

		wantFound(t, "1 2 3", api.AuditOptions{}, r)
		wantFound(t, "2", api.AuditOptions{Path: "/d/" + name}, r)
	})
}

// FuzzFile checks that a damaged file can be searched and continued.
func FuzzFile(f *testing.F) {
	f.Add([]byte("{\"seq\":7,\"op\":\"gap\",\"first_missing\":9}\n{\"seq\":"))
	f.Fuzz(func(t *testing.T, text []byte) {
		r := newReplica(t)
		r.apply(1)
		r.edit(func([]byte) []byte { return text })
		search(t, api.AuditOptions{Path: "/a"}, r)

		r.restart(r.w.Dir)
		r.apply(2)
	})
}

// service is a machine whose logging service collects messages unless it is down.
type service struct {
	platform.Platform
	net.Conn
	down     bool
	limit    int // of a message, unless it is 0
	messages []string
}

func (s *service) Dial(context.Context, string, string, net.Dialer) (net.Conn, error) { return s, nil }
func (s *service) SetWriteDeadline(time.Time) error                                   { return nil }
func (s *service) Close() error                                                       { return nil }

func (s *service) Write(b []byte) (int, error) {
	if s.down {
		return 0, errors.New("refused")
	}
	if s.limit > 0 && len(b) > s.limit {
		return 0, syscall.EMSGSIZE
	}

	s.messages = append(s.messages, string(b))
	return len(b), nil
}

func TestForwardingCatchesUp(t *testing.T) {
	r := newReplica(t)
	syslog := new(service)
	r.spec.AuditTo = "syslog"
	r.ctx = platform.With(t.Context(), syslog)
	r.apply(1)

	syslog.down = true
	r.apply(2)
	r.apply(4)
	if _, err := r.w.Write(r.ctx); err == nil {
		t.Error("Write while syslog is down: got no error for the forwarding, want one")
	}

	// Record 3 disappears from the file before it has been forwarded.
	r.edit(func(text []byte) []byte {
		return bytes.Join(slices.Delete(bytes.SplitAfter(text, []byte("\n")), 2, 3), nil)
	})
	r.restart(r.w.Dir)
	syslog.down = false
	r.apply(5)

	var got []string
	for _, m := range syslog.messages {
		var line api.AuditRecord
		if err := json.Unmarshal([]byte(strings.TrimPrefix(m, "<110>holdfast-audit: ")), &line); err != nil {
			t.Fatalf("%q: %v", m, err)
		}
		got = append(got, fmt.Sprint(line.Op, line.FirstMissing, line.Seq))
	}
	if want := []string{"remove0 1", "remove0 2", "gap3 3", "remove0 4", "remove0 5"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
