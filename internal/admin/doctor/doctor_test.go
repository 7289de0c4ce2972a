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
		Data:    filepath.Join(data, "not", "yet"),
		Reserve: 1,
		Listen:  ln.Addr().String(),
		NFS:     []string{":2049"},
		Portmap: true,
		Peers:   []Peer{{Name: "n2", Address: ln.Addr().String()}, {Name: "n3", Address: "127.0.0.1:1"}},
		Self:    ln.Addr().String(),
		Alerts:  []api.Alert{{Text: "x"}},
	}

	machine := realHost()
	if machine.checkTimeout != Limit {
		t.Errorf("got a time limit of %v for a check, want %v", machine.checkTimeout, Limit)
	}

	// A busy machine can exceed Limit. TestHang checks that the limit is enforced.
	machine.checkTimeout = time.Minute
	cfg.Resolver = noNames{}

	results := run(t.Context(), machine, &cfg, checks)
	byID := make(map[string]api.Finding)
	for i, result := range results {
		complete := result.Name != "" && result.Found != "" && slices.Contains(severity, result.Status)
		if result.ID != checks[i].id || !complete {
			t.Errorf("result %d: got %+v, want the ID %s, a name, a finding and a known status",
				i, result, checks[i].id)
		}
		needsAdvice := result.Status == api.FindingWarning || result.Status == api.FindingProblem
		if needsAdvice && result.Advice == "" {
			t.Errorf("%s is a %s without advice", result.ID, result.Status)
		}
		if strings.Contains(result.Found, "%!") || strings.Contains(result.Advice, "%!") {
			t.Errorf("%s is badly formatted: %q %q", result.ID, result.Found, result.Advice)
		}
		byID[result.ID] = result
	}
	if len(byID) != len(checks) {
		t.Errorf("got %d distinct IDs, want one for each of the %d checks", len(byID), len(checks))
	}

	for id, want := range map[string]api.FindingStatus{
		"peers":  api.FindingProblem,
		"ports":  api.FindingProblem,
		"alerts": api.FindingWarning,
		"inodes": api.FindingOK,
	} {
		if got := byID[id]; got.Status != want {
			t.Errorf("%s is %s (%s), want %s", id, got.Status, got.Found, want)
		}
	}
	if found := byID["peers"].Found; !strings.Contains(found, "n3 refuses") {
		t.Errorf("peers: got %q, want it to say that n3 refuses", found)
	}
	if found := byID["ports"].Found; !strings.Contains(found, "doctor.test") {
		t.Errorf("ports: got %q, want it to name the process doctor.test", found)
	}

	if left, err := os.ReadDir(data); err != nil || len(left) != 0 {
		t.Errorf("the data directory: got %v, %v; want it empty", left, err)
	}

	encoded, err := json.Marshal(api.Finding{ID: "clock", Name: "Clock", Status: api.FindingOK, Found: "x", Took: 5})
	if want := `{"id":"clock","name":"Clock","status":"ok","found":"x","took_ns":5}`; err != nil ||
		string(encoded) != want {
		t.Errorf("a finding as JSON: got %s, %v; want %s", encoded, err, want)
	}
}

// TestNothingKnown checks that the checks can run with an empty configuration.
func TestNothingKnown(t *testing.T) {
	machine := realHost()
	machine.checkTimeout = time.Minute
	needConfig := []string{"filesystem", "space", "inodes", "fsync", "ports", "firewall", "peers", "alerts"}

	for _, result := range run(t.Context(), machine, &Config{Resolver: noNames{}}, checks) {
		if slices.Contains(needConfig, result.ID) && result.Status != api.FindingSkipped {
			t.Errorf("%s: got %s (%s), want it skipped", result.ID, result.Status, result.Found)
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
	machine := &host{root: t.TempDir(), checkTimeout: 500 * time.Millisecond}

	got := run(t.Context(), machine, &Config{}, []check{
		{"hangs", "Hangs", func(context.Context, *host, *Config) []finding {
			<-hang
			return nil
		}},
		{"waits", "Waits", func(ctx context.Context, _ *host, _ *Config) []finding {
			<-ctx.Done()
			return []finding{fine("done")}
		}},
	})

	if got[0].Status != api.FindingProblem || got[0].Advice == "" || got[1].Status != api.FindingOK {
		t.Errorf("got the results %+v, want a problem with advice, then OK", got)
	}
	if took := time.Since(start); took != machine.checkTimeout {
		t.Errorf("the checks took %v, want %v", took, machine.checkTimeout)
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
		{
			[]finding{
				fine("a."),
				{status: api.FindingWarning, found: "w.", advice: "do w."},
				{status: api.FindingProblem, found: "p.", advice: "do p."},
			},
			api.Finding{Status: api.FindingProblem, Found: "p. w.", Advice: "do p. do w."},
		},
		{
			[]finding{
				{status: api.FindingOK, found: "a.", advice: "note."},
				{status: api.FindingWarning, found: "w.", advice: "do."},
				{status: api.FindingWarning, found: "v.", advice: "do."},
			},
			api.Finding{Status: api.FindingWarning, Found: "w. v. a.", Advice: "do. note."},
		},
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
// A file with the content "-> target" is a symbolic link.
func fakeHost(t *testing.T, files map[string]string) *host {
	machine := &host{
		root:         t.TempDir(),
		checkTimeout: Limit,
		command:      func(context.Context, string, ...string) (string, error) { return "", exec.ErrNotFound },
	}

	for name, content := range files {
		path := machine.path(name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}

		target, isLink := strings.CutPrefix(content, "-> ")
		var err error
		if isLink {
			err = os.Symlink(target, path)
		} else {
			err = os.WriteFile(path, []byte(content), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return machine
}

func TestPortOfRenamedProgram(t *testing.T) {
	got := evaluatePort(requiredPort{port: nfsPort}, []listener{{port: nfsPort, owner: "holdfast-1.1"}})
	if got.status != api.FindingOK {
		t.Errorf("got %+v, want the port to count as Holdfast's own", got)
	}
}
