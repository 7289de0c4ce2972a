package boot

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"holdfast/client"
	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/amazon/amazontest"
	"holdfast/cloud/aws/internal/ebs"
	"holdfast/test/awstest"
)

func TestFindDevice(t *testing.T) {
	nitro := fstest.MapFS{
		"sys/block/nvme0n1/device/serial": {Data: []byte("vol0aaa  \n")}, "dev/nvme0n1": {},
		"sys/block/nvme1n1/device/serial": {Data: []byte("vol0bbbb\n")}, "dev/nvme1n1": {},
		"sys/block/nvme2n1/device/serial": {Data: []byte("vol0bbb\n")}, "dev/nvme2n1": {},
	}
	xen := fstest.MapFS{"dev/xvda": {}, "dev/xvdf": {}}
	for _, tt := range []struct {
		root                 fstest.MapFS
		id, attachedAs, want string
	}{
		{nitro, "vol-0bbb", "/dev/sdf", "nvme2n1"},
		{nitro, "vol-0ccc", "/dev/sdf", ""},
		{xen, "vol-0bbb", "/dev/sdf", "xvdf"},
		{xen, "vol-0bbb", "xvdf", "xvdf"},
		{xen, "vol-0bbb", "/dev/sdg", ""},
	} {
		if got := findDevice(tt.root, tt.id, tt.attachedAs); got != tt.want {
			t.Errorf("%s as %s is %q, want %q", tt.id, tt.attachedAs, got, tt.want)
		}
	}
}

func TestReporter(t *testing.T) {
	cloud := amazontest.New(t)
	instance := cloud.Launch("a", "10.0.0.11/24", "nfs")
	needs := healthPermissions(amazon.Scope{Group: "nfs"})
	amazontest.Restrict(t, cloud, needs)

	var said []string
	reporter := &reporter{
		client:       amazontest.Connect(t, cloud, instance),
		volume:       "nfs",
		replaceAfter: time.Minute,
		say:          func(text string) { said = append(said, text) },
	}

	now := time.Now()
	down := health{problem: "down", replaceable: true}
	for n, step := range []struct {
		after    time.Duration
		health   health
		fault    *awstest.Fault
		replaced bool
	}{
		{},
		{after: time.Second},
		{health: down},
		{after: 59 * time.Second},
		{health: health{problem: "the API is failing"}},
		{after: time.Hour, health: health{problem: "the API is failing"}},
		{health: down},
		{after: time.Minute, health: down, fault: &awstest.Fault{Code: "Throttling", Status: 400}},
		{after: time.Second, health: down, replaced: true},
	} {
		now = now.Add(step.after)
		cloud.Inject("SetInstanceHealth", step.fault)
		reporter.report(t.Context(), now, step.health)

		cloud.Change(func() {
			if instance.Unhealthy != step.replaced {
				t.Errorf("step %d: unhealthy is %v, want %v\n%s",
					n, instance.Unhealthy, step.replaced, strings.Join(said, "\n"))
			}
		})
	}

	want := []bool{true, false, true, false, false, false, false}
	if got := cloud.HealthReports(); !slices.Equal(got, want) {
		t.Errorf("the metric is %v, want %v\n%s", got, want, strings.Join(said, "\n"))
	}
	amazontest.RequireAllUsed(t, cloud.Calls(), needs)
}

func TestAfterFailedStart(t *testing.T) {
	cloud := amazontest.New(t)
	client := amazontest.Connect(t, cloud, cloud.Launch("a", "10.0.0.11/24", "nfs"))
	cloud.Inject("*", awstest.Throttled(0))
	_, throttled := client.Describe(t.Context(), client.InstanceID)
	claim := &ebs.Claim{Client: client, Selector: ebs.Selector{ID: "vol-1"}, Say: func(string) {}}
	_, stalled := claim.Run(t.Context())

	local := errors.New("no device")
	down := health{problem: "down", replaceable: true}
	for _, tt := range []struct {
		err  error
		node health
		want bool
	}{
		{throttled, down, false},
		{stalled, down, false},
		{local, health{}, false},
		{local, down, true},
		{ebs.ErrOtherZone, down, true},
	} {
		if h := afterFailedStart(tt.err, tt.node); h.replaceable != tt.want {
			t.Errorf("%v with the node %+v: got %+v, want replaceable=%v", tt.err, tt.node, h, tt.want)
		}
	}
}

func TestVerify(t *testing.T) {
	const node = "mkdir -p .holdfast/identity; touch .holdfast/identity/node.json"
	for script, accepted := range map[string]bool{
		"touch sign": true, "touch other": false, "touch sign; ln -s /etc .holdfast": false,
		node: false, node + " .holdfast/ebs-volume": true,
	} {
		s := &Server{Settings: Settings{Mount: t.TempDir(), Adopt: "sign"}}
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = s.Mount
		if err := cmd.Run(); err != nil {
			t.Fatal(err)
		}

		if err := s.verify(&ebs.Volume{}); amazon.Refused(err) == accepted {
			t.Errorf("verify after %q: got %v, want accepted=%v", script, err, accepted)
		}
	}
}

// TestNewAddressIsNotPublishedYet checks that a change of the address does not end the wait.
func TestNewAddressIsNotPublishedYet(t *testing.T) {
	fake := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, "{}")
	}))
	defer fake.Close()
	address := fake.Listener.Addr().String()
	node := client.WebVia(address, "token", func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
	defer node.Close()

	server := new(Server)
	server.DNSName = "nfs.example.com"
	err := server.updateAddress(t.Context(), node, netip.MustParseAddr("10.0.0.5"), "eth0")
	if err == nil || !strings.Contains(err.Error(), "there is no volume") {
		t.Errorf("got %v, want the problem in the node's empty status", err)
	}
}
