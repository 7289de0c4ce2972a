package volumeserver

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func TestListingsEndAfterSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const procGetAttr, procReaddir = 1, 16
		client := netip.MustParseAddrPort("192.0.2.1:700")
		inherited := &inheritance{volume: &volume.Volume{}}
		inherited.begin()

		answer := func(proc uint32) {
			var args xdr.Encoder
			args.String("directory")
			args.Uint64(4096) // the cookie
			req := &request{}
			req.Call = rpc.Call{Prog: rpc.ProgNFS, Vers: nfs3.Version, Proc: proc, Args: args.Bytes()}
			req.Client = client
			req.Inherited = true
			inherited.noteReply(req, true /* succeeded */, time.Now())
		}
		after := func(pause time.Duration, ended bool, clients ...netip.Addr) {
			t.Helper()
			time.Sleep(pause)
			if got := inherited.holdListings(); got.Ended != ended || !slices.Equal(got.Clients, clients) {
				t.Errorf("got %+v, want the clients %v and that the listings have ended: %t", got, clients, ended)
			}
		}

		after(0, false)
		after(listingSilence-time.Second, false)
		answer(procReaddir)
		after(listingSilence-time.Second, false, client.Addr())
		answer(procGetAttr)
		after(time.Second, true)

		// Each request renews the hold. Once it has lapsed, new listings may have begun.
		after(listingHold-time.Second, true)
		after(listingHold+time.Second, false)
	})
}
