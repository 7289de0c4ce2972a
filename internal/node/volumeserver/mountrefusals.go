package volumeserver

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/gateway"
)

const (
	// refusalPause is how long an address that was refused a mount is not in the log again.
	refusalPause = time.Minute
	// maxRefusals bounds the addresses that are remembered for that, and so what strangers can
	// write.
	maxRefusals = 64
)

// mountRefusals are the clients that could not mount. People look for the reason in the log.
type mountRefusals struct {
	mu   sync.Mutex
	last map[refusal]time.Time
}

// refusal is what is logged once in refusalPause: a client that fixes one mistake is told of the
// next at once.
type refusal struct {
	addr   netip.Addr
	reason string
}

// remedies say what to do about a client that asks for something unsupported.
var remedies = map[gateway.Unsupported]string{
	gateway.UnsupportedVersion:  "mount with vers=4.2, 4.1 or 3",
	gateway.UnsupportedMinor0:   "mount with vers=4.2, 4.1 or 3; in Docker and busybox, vers=4 and the type nfs4 mean 4.0",
	gateway.UnsupportedKerberos: "mount with sec=sys",
	gateway.UnsupportedTLS:      "mount without xprtsec",
	gateway.UnsupportedFlavor:   "mount with sec=sys",
}

// fresh reports whether a refusal is worth a line now.
func (r *mountRefusals) fresh(key refusal, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.last[key]) < refusalPause {
		return false
	}
	for a, last := range r.last {
		if now.Sub(last) >= refusalPause {
			delete(r.last, a)
		}
	}
	if len(r.last) >= maxRefusals {
		return false
	}
	if r.last == nil {
		r.last = make(map[refusal]time.Time)
	}
	r.last[key] = now
	return true
}

// log returns what tells a log of refusals.
func (r *mountRefusals) log(log *slog.Logger, exports *export.Table) func(gateway.Refusal) {
	return func(f gateway.Refusal) {
		switch {
		case !r.fresh(refusal{f.Client.Addr(), string(f.Unsupported)}, time.Now()):
		case f.Unsupported != "":
			log.Info("a client asked for "+string(f.Unsupported)+", which is not supported: "+remedies[f.Unsupported], "client", f.Client)
		case len(exports.Doubts(f.Client)) > 0:
			log.Info("a client was refused: no address in a client list matches it, and the name server does not answer about the host names (`holdfast export list`)", "client", f.Client, "path", f.Path)
		case len(exports.Rules(f.Client.Addr())) > len(exports.RulesFrom(f.Client)):
			log.Info("a client was refused: its port is above 1023, which only exports with the option insecure allow (`holdfast export list`)", "client", f.Client, "path", f.Path)
		case f.Path != "":
			log.Info("a client was refused a mount: its address is in no client list of that export (`holdfast export list`)", "client", f.Client, "path", f.Path)
		default:
			log.Info("a client was refused: its address is in no client list of any export (`holdfast export list`)", "client", f.Client)
		}
	}
}

// logUnnamed tells of a client that is asked to come again.
func (r *mountRefusals) logUnnamed(log *slog.Logger, client netip.AddrPort) {
	if r.fresh(refusal{client.Addr(), "waits"}, time.Now()) {
		log.Info("a client waits, as its rights follow from a host name that the name server has not answered yet (`holdfast export list`)", "client", client)
	}
}
