package doctor

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

func TestGuestProblem(t *testing.T) {
	cfg := &Config{GuestProblem: errors.New("the program nft is missing")}
	got := summed(t, &host{root: t.TempDir(), checkTimeout: time.Minute}, cfg, "mounts")
	if got.Status != api.FindingWarning || !strings.Contains(got.Found, "nft is missing") {
		t.Errorf("got %+v, want a warning about nft", got)
	}
}

func TestJudgeMounts(t *testing.T) {
	moving := []netip.Addr{netip.MustParseAddr("10.0.0.5")}
	for _, tt := range []struct {
		options string
		abort   error
		want    api.FindingStatus
	}{
		{"rw,addr=10.0.0.5", errors.ErrUnsupported, api.FindingWarning},
		{"rw,addr=10.0.0.5", nil, api.FindingWarning},
		{"rw,clientaddr=10.0.0.5,addr=10.0.0.50", errors.ErrUnsupported, api.FindingOK},
	} {
		mounts := "files:/data /mnt nfs4 " + tt.options + " 0 0\n"
		got := evaluateMounts(mounts, moving, func() error { return tt.abort })
		if got[0].status != tt.want {
			t.Errorf("options %s, abort error %v: got %+v, want %s", tt.options, tt.abort, got, tt.want)
		}
	}
}
