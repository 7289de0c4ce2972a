package sim

import (
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
)

// Runs that begin with a release from before clusterversion.KeyedHandles have clients that hold
// handles of its form. When the cluster rises to the newer version those are answered "stale", but
// for the exports' roots, and each client mounts anew, once: from then on it uses the handles that
// it finds now. The simulation goes on knowing files by the handles that they had.

// remount is what a world knows of handles before and after an upgrade.
type remount struct {
	old *volume.Handles // nil in runs without such an upgrade
	now *volume.Handles // nil until the volume gives out others
	at  uint64          // the entry that now is of
}

// noteHandles keeps what makes handles once the volume has been upgraded.
func (l *life) noteHandles(index uint64) {
	if r := &l.w.remount; r.old != nil && index > r.at && l.volume.Version() >= clusterversion.KeyedHandles {
		r.now, r.at = l.volume.Handles(), index
	}
}

// known returns by which handle the simulation knows a file of which a client got fh.
func (w *World) known(fh string) string {
	if w.remount.now == nil || len(fh) != volume.HandleBytes {
		return fh
	}
	h, errno := w.remount.now.Decode([]byte(fh))
	if errno != volume.OK {
		return fh
	}
	return string(w.remount.old.Append(nil, h))
}

// handle returns what the client sends for a file that the simulation knows by fh.
func (c *client) handle(fh string) string {
	if !c.remounted {
		return fh
	}
	h, errno := c.w.remount.old.Decode([]byte(fh))
	if errno != volume.OK {
		return fh
	}
	return string(c.w.remount.now.Append(nil, h))
}

// mountAnew reports whether a call that was answered st has to be made again, with the handles of
// today; remounted says whether it had those.
func (c *client) mountAnew(st status, remounted bool) bool {
	if st != stStale || remounted || c.w.remount.now == nil {
		return false
	}
	c.remounted = true
	return true
}
