package volumeserver

import (
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/wire/exportfs"
)

const (
	// refusalPause is the minimum interval between log lines about refused mounts from one address.
	refusalPause = time.Minute
	// maxRefusals limits the number of tracked addresses, and thus how much unauthenticated peers
	// can write to the log.
	maxRefusals = 64
)

// mountRefusals rate-limits the log messages about clients that could not mount. Administrators
// look in the log to find out why a mount failed.
type mountRefusals struct {
	mu   sync.Mutex
	last map[refusal]time.Time
}

// refusal identifies a refused mount; each distinct value is logged at most once per refusalPause.
// It includes the reason, so that after one mistake is fixed the next is logged immediately.
type refusal struct {
	addr   netip.Addr
	reason string
}

// remedies holds the advice for a client that requests an unsupported feature.
var remedies = map[gateway.Unsupported]string{
	gateway.UnsupportedVersion: "mount with vers=4.2, 4.1, 4.0 or 3",
	gateway.UnsupportedFlavor:  "mount with sec=sys, krb5, krb5i or krb5p",
}

// fresh reports whether a refusal should be logged now.
func (r *mountRefusals) fresh(key refusal, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.last[key]) < refusalPause {
		return false
	}
	maps.DeleteFunc(r.last, func(_ refusal, last time.Time) bool { return now.Sub(last) >= refusalPause })
	if len(r.last) >= maxRefusals {
		return false
	}
	if r.last == nil {
		r.last = make(map[refusal]time.Time)
	}
	r.last[key] = now
	return true
}

// log returns a function that logs refusals.
func (r *mountRefusals) log(log *slog.Logger, exports *export.Table) func(gateway.Refusal) {
	return func(f gateway.Refusal) {
		switch {
		case f.Unprotected.Export != 0:
			r.logUnprotected(log, exports, &f)
		case f.Referral:
			r.logReferral(log, &f)
		case !r.fresh(refusal{f.Client.Addr(), string(f.Unsupported)}, time.Now()):
		case f.Unsupported != "":
			log.Info("a client asked for "+string(f.Unsupported)+", which is not supported: "+remedies[f.Unsupported], "client", f.Client)
		case len(exports.UnresolvedRules(f.Client)) > 0:
			log.Info("a client was refused: no address in a client list matches it, and the name server is not responding for the host names (`holdfast export list`)", "client", f.Client, "path", f.Path)
		case len(exports.Rules(f.Client.Addr())) > len(exports.RulesFrom(f.Client)):
			log.Info("a client was refused: its port is above 1023, which only exports with the option insecure allow (`holdfast export list`)", "client", f.Client, "path", f.Path)
		case f.Path != "":
			log.Info("a client was refused a mount: its address is not in any client list of that export (`holdfast export list`)", "client", f.Client, "path", f.Path)
		default:
			log.Info(unlistedMessage, "client", f.Client)
		}
	}
}

// logReferral logs an NFSv3 client that has tried to mount a referral.
func (r *mountRefusals) logReferral(log *slog.Logger, f *gateway.Refusal) {
	const message = "a client was refused a mount: NFSv3 cannot follow a referral. " +
		"Mount with NFSv4, or use the locations that `holdfast export map` prints"
	if r.fresh(refusal{f.Client.Addr(), "referral"}, time.Now()) {
		log.Info(message, "client", f.Client, "path", f.Path)
	}
}

// logUnresolved logs a client that must retry because a host name is unresolved.
func (r *mountRefusals) logUnresolved(log *slog.Logger, client netip.AddrPort) {
	if r.fresh(refusal{client.Addr(), "waits"}, time.Now()) {
		log.Info("a client is waiting because its rights depend on a host name that the name server has not resolved yet (`holdfast export list`)", "client", client)
	}
}

const unlistedMessage = "a client was refused: its address is not in the client list of any export (`holdfast export list`)"

// logUnlisted logs a client that no export admits.
func (r *mountRefusals) logUnlisted(log *slog.Logger, client netip.AddrPort) {
	if r.fresh(refusal{client.Addr(), ""}, time.Now()) {
		log.Info(unlistedMessage, "client", client)
	}
}

// logUnprotected logs a request that lacks the protection that an export demands.
func (r *mountRefusals) logUnprotected(log *slog.Logger, exports *export.Table, f *gateway.Refusal) {
	demands := exportfs.Demands(f.Unprotected)
	if !r.fresh(refusal{f.Client.Addr(), demands}, time.Now()) {
		return
	}
	var path string
	for _, e := range exports.Exports() {
		if exportfs.ID(e.Path) == f.Unprotected.Export {
			path = e.Path
		}
	}
	log.Info("a request lacks the protection that its export demands: unless the client negotiates it, mount with these options",
		"client", f.Client, "path", path, "demands", demands, "has", exportfs.Describe(f.Flavor, f.Transport))
}
