package volumeserver

import (
	"bytes"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/gateway"
)

func TestUnsupportedMountsAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		tables := &access{exports: export.NewTable(nil)}
		tables.log = slog.New(slog.NewTextHandler(&out, nil))
		refused := tables.noteRefusal
		client := netip.MustParseAddrPort("10.0.0.7:800")

		for range 4 {
			refused(gateway.Refusal{Client: client, Unsupported: gateway.UnsupportedVersion})
			refused(gateway.Refusal{Client: client, Unsupported: gateway.UnsupportedFlavor})
			time.Sleep(refusalPause / 2)
		}

		for _, want := range []string{
			"unknown version, which is not supported: mount with vers=4.2",
			"flavor, which is not supported: mount with sec=sys",
		} {
			if n := strings.Count(out.String(), want); n != 2 {
				t.Errorf("%d lines in two minutes say %q, want 2:\n%s", n, want, &out)
			}
		}
	})
}
