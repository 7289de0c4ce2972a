package cutover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
)

// listingTimeout limits the wait for directory listings, during which no new one can begin.
const listingTimeout = 2 * time.Minute

// withdrawVolumes makes the volumes stop answering once no directory listing is in progress,
// because the old server would continue one at the wrong place, and report no error.
func (s *Switch) withdrawVolumes(ctx context.Context) error {
	if err := s.awaitListings(ctx); err != nil {
		return errors.Join(err, s.giveUpUndo(ctx))
	}
	return s.source.withdraw(ctx)
}

// awaitListings holds new listings back, and waits until the others have ended on all volumes.
func (s *Switch) awaitListings(ctx context.Context) error {
	serving, err := s.servingVolumes(ctx)
	if err != nil || len(serving) == 0 {
		return err
	}
	volumes := slices.Sorted(maps.Keys(serving))

	s.env.Console.Step("letting directory listings end, while new ones wait")
	tooSlow := errors.New("the old server would leave names out of a listing: " +
		"stop the backups and other scans, and run this command again")
	ctx, cancel := context.WithTimeoutCause(ctx, listingTimeout, tooSlow)
	defer cancel()

	return s.env.Console.Await(ctx, func(ctx context.Context) (waitsFor string, done bool, err error) {
		var clients []netip.Addr
		done = true
		// Each volume is asked every time, since that renews its hold.
		for _, volume := range slices.Clone(volumes) {
			listings, err := s.env.Cluster.HoldListings(ctx, volume)
			if api.HTTPStatus(err) == http.StatusNotFound {
				s.env.Console.Warn("the leader of volume " + volume + " runs an earlier release, so a directory " +
					"listing that spans the undo may lack names without an error. Repeat any backup or other scan")
				volumes = slices.DeleteFunc(volumes, func(name string) bool { return name == volume })
				continue
			}
			if err != nil {
				return "", false, err
			}
			clients = append(clients, listings.Clients...)
			done = done && listings.Ended
		}

		if len(clients) == 0 {
			return "waiting for directory listings to end", done, nil
		}
		return fmt.Sprintf("clients such as %s are still listing directories", clients[0]), done, nil
	})
}
