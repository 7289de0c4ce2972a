package doctor

import (
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
)

// noNames is a resolver that resolves nothing, so that no test waits for a name server.
type noNames struct{}

func (noNames) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

// TestRun runs all checks on this machine and verifies that each yields a result, in order, and
// leaves no files behind.
func TestRun(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	data := t.TempDir()
	cfg := Config{
		Data: filepath.Join(data, "not", "yet"), Reserve: 1, Listen: ln.Addr().String(), NFS: []string{":2049"}, Portmap: true,
		Peers: []Peer{{Name: "n2", Address: ln.Addr().String()}, {Name: "n3", Address: "127.0.0.1:1"}},
		Self:  ln.Addr().String(), Alerts: []api.Alert{{Text: "x"}},
	}
	h := realHost()
	if h.limit != Limit {
		t.Errorf("a check may take %v", h.limit)
	}
	h.limit = time.Minute // a busy machine can exceed Limit; TestHang checks that the limit is enforced
	cfg.Resolver = noNames{}
	results := run(t.Context(), h, &cfg, checks)
	byID := make(map[string]api.Finding)
	for i, r := range results {
		if r.ID != checks[i].id || r.Name == "" || r.Found == "" || !slices.Contains(severity, r.Status) {
			t.Errorf("result %d is %+v", i, r)
		}
		if (r.Status == api.FindingWarning || r.Status == api.FindingProblem) && r.Advice == "" {
			t.Errorf("%s is a %s without advice", r.ID, r.Status)
		}
		if strings.Contains(r.Found, "%!") || strings.Contains(r.Advice, "%!") {
			t.Errorf("%s is badly formatted: %q %q", r.ID, r.Found, r.Advice)
		}
		byID[r.ID] = r
	}
	if len(byID) != len(checks) {
		t.Errorf("%d checks have %d names", len(checks), len(byID))
	}
	for id, want := range map[string]api.FindingStatus{"peers": api.FindingProblem, "ports": api.FindingProblem, "alerts": api.FindingWarning, "inodes": api.FindingOK} {
		if got := byID[id]; got.Status != want {
			t.Errorf("%s is %s (%s), want %s", id, got.Status, got.Found, want)
		}
	}
	if f := byID["peers"].Found; !strings.Contains(f, "n3 refuses") {
		t.Errorf("peers: %s", f)
	}
	if f := byID["ports"].Found; !strings.Contains(f, "doctor.test") {
		t.Errorf("ports: %s", f)
	}
	if left, err := os.ReadDir(data); err != nil || len(left) != 0 {
		t.Errorf("left in the data directory: %v, %v", left, err)
	}

	b, err := json.Marshal(api.Finding{ID: "clock", Name: "Clock", Status: api.FindingOK, Found: "x", Took: 5})
	if want := `{"id":"clock","name":"Clock","status":"ok","found":"x","took_ns":5}`; err != nil || string(b) != want {
		t.Errorf("JSON is %s, %v", b, err)
	}
}

// TestNothingKnown checks that the checks can run with an empty configuration.
func TestNothingKnown(t *testing.T) {
	h := realHost()
	h.limit = time.Minute
	for _, r := range run(t.Context(), h, &Config{Resolver: noNames{}}, checks) {
		if slices.Contains([]string{"filesystem", "space", "inodes", "fsync", "ports", "firewall", "peers", "alerts"}, r.ID) && r.Status != api.FindingSkipped {
			t.Errorf("%s is %s: %s", r.ID, r.Status, r.Found)
		}
	}
}

// TestHang checks that a hung check blocks nothing, and that other checks are notified of their
// deadline.
func TestHang(t *testing.T) { synctest.Test(t, testHang) }

func testHang(t *testing.T) {
	start := time.Now()
	hang := make(chan struct{})
	defer close(hang)
	h := &host{root: t.TempDir(), limit: 500 * time.Millisecond}
	got := run(t.Context(), h, &Config{}, []check{
		{"hangs", "Hangs", func(context.Context, *host, *Config) []finding { <-hang; return nil }},
		{"waits", "Waits", func(ctx context.Context, _ *host, _ *Config) []finding { <-ctx.Done(); return []finding{fine("done")} }},
	})
	if got[0].Status != api.FindingProblem || got[0].Advice == "" || got[1].Status != api.FindingOK {
		t.Errorf("results are %+v", got)
	}
	if took := time.Since(start); took != h.limit {
		t.Errorf("it took %v", took)
	}
}

func TestSum(t *testing.T) {
	tests := []struct {
		in   []finding
		want api.Finding
	}{
		{[]finding{fine("a."), fine("b.")}, api.Finding{Status: api.FindingOK, Found: "a. b."}},
		{[]finding{fine("a."), skip("b.")}, api.Finding{Status: api.FindingOK, Found: "a. b."}},
		{[]finding{skip("b.")}, api.Finding{Status: api.FindingSkipped, Found: "b."}},
		{[]finding{fine("a."), {api.FindingWarning, "w.", "do w."}, {api.FindingProblem, "p.", "do p."}}, api.Finding{Status: api.FindingProblem, Found: "p. w.", Advice: "do p. do w."}},
		{[]finding{{api.FindingOK, "a.", "note."}, {api.FindingWarning, "w.", "do."}, {api.FindingWarning, "v.", "do."}}, api.Finding{Status: api.FindingWarning, Found: "w. v. a.", Advice: "do. note."}},
	}
	for _, tt := range tests {
		var got api.Finding
		summarize(&got, tt.in)
		if got != tt.want {
			t.Errorf("%+v sum up to %+v, want %+v", tt.in, got, tt.want)
		}
	}
}

// fakeHost returns a host with the given files under /proc and /sys, and no commands.
func fakeHost(t *testing.T, files map[string]string) *host {
	h := &host{root: t.TempDir(), limit: Limit, command: func(context.Context, string, ...string) (string, error) { return "", exec.ErrNotFound }}
	for name, content := range files {
		path := h.path(name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		target, isLink := strings.CutPrefix(content, "-> ")
		err := error(nil)
		if isLink {
			err = os.Symlink(target, path)
		} else {
			err = os.WriteFile(path, []byte(content), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return h
}
