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
	// refusalPause is the minimum interval between log lines about the same refusal.
	refusalPause = time.Minute
	// maxRefusals limits the number of tracked refusals, and thus how much unauthenticated peers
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

// claimLogLine reports whether a refusal should be logged now. If so, it counts the refusal as
// logged.
func (r *mountRefusals) claimLogLine(key refusal, now time.Time) bool {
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

// noteRefusal implements gateway.Config.OnRefusal.
func (a *access) noteRefusal(refused gateway.Refusal) {
	client := refused.Client.Addr()
	switch {
	case refused.Unprotected.Export != 0:
		a.credentials.noteRefusal(client, "its mount lacks "+exportfs.Demands(refused.Unprotected)+
			", which the export demands: mount it again with that", true /* routine */)
		a.refusals.logUnprotected(a.log, a.exports, &refused)
	case refused.Delisted:
		a.credentials.noteRefusal(client, delistedReason, false /* routine */)
	case refused.Referral:
		a.refusals.logReferral(a.log, &refused)
	default:
		if refused.Path == "" && refused.Unsupported == "" {
			a.credentials.noteRefusal(client, unlistedReason, false /* routine */)
		}
		a.refusals.logDenied(a.log, a.exports, &refused)
	}
}

const (
	unlistedReason = "no export admits its address and port: see `holdfast export list`"
	delistedReason = "one of the exports that it has mounted no longer admits it: see `holdfast export list`. " +
		"If that is intended, unmount that export there. Its locks in the other exports are not affected"
)

// logDenied logs a client that has asked for something unsupported, or that no rule admits. If
// several reasons apply, it logs only the first that the switch below finds.
func (r *mountRefusals) logDenied(log *slog.Logger, exports *export.Table, refused *gateway.Refusal) {
	if !r.claimLogLine(refusal{addr: refused.Client.Addr(), reason: string(refused.Unsupported)}, time.Now()) {
		return
	}

	switch {
	case refused.Unsupported != "":
		log.Info("a client asked for "+string(refused.Unsupported)+", which is not supported: "+
			remedies[refused.Unsupported], "client", refused.Client)
	case len(exports.UnresolvedRules(refused.Client)) > 0:
		log.Info("a client was refused: no address in a client list matches it, and the name server is not "+
			"responding for the host names (`holdfast export list`)", "client", refused.Client, "path", refused.Path)
	case len(exports.Rules(refused.Client.Addr())) > len(exports.RulesFrom(refused.Client)):
		// Rules assumes a privileged port, and RulesFrom uses the client's real one.
		log.Info("a client was refused: its port is above 1023, which only exports with the option insecure allow "+
			"(`holdfast export list`)", "client", refused.Client, "path", refused.Path)
	case refused.Path != "":
		log.Info("a client was refused a mount: its address is not in any client list of that export "+
			"(`holdfast export list`)", "client", refused.Client, "path", refused.Path)
	default:
		log.Info(unlistedMessage, "client", refused.Client)
	}
}

// logReferral logs an NFSv3 client that has tried to mount a referral.
func (r *mountRefusals) logReferral(log *slog.Logger, refused *gateway.Refusal) {
	const message = "a client was refused a mount: NFSv3 cannot follow a referral. " +
		"Mount with NFSv4, or use the locations that `holdfast export map` prints"
	if r.claimLogLine(refusal{addr: refused.Client.Addr(), reason: "referral"}, time.Now()) {
		log.Info(message, "client", refused.Client, "path", refused.Path)
	}
}

// logUnresolved logs a client that must retry because a host name is unresolved.
func (r *mountRefusals) logUnresolved(log *slog.Logger, client netip.AddrPort) {
	if r.claimLogLine(refusal{addr: client.Addr(), reason: "waits"}, time.Now()) {
		log.Info("a client is waiting because its rights depend on a host name that the name server has not resolved "+
			"yet (`holdfast export list`)", "client", client)
	}
}

const unlistedMessage = "a client was refused: its address is not in the client list of any export " +
	"(`holdfast export list`)"

// logUnlisted logs a client that no export admits.
func (r *mountRefusals) logUnlisted(log *slog.Logger, client netip.AddrPort) {
	if r.claimLogLine(refusal{addr: client.Addr()}, time.Now()) {
		log.Info(unlistedMessage, "client", client)
	}
}

// logUnprotected logs a request that lacks the protection that an export demands.
func (r *mountRefusals) logUnprotected(log *slog.Logger, exports *export.Table, refused *gateway.Refusal) {
	demands := exportfs.Demands(refused.Unprotected)
	if !r.claimLogLine(refusal{addr: refused.Client.Addr(), reason: demands}, time.Now()) {
		return
	}

	var path string
	for _, e := range exports.Exports() {
		if exportfs.ID(e.Path) == refused.Unprotected.Export {
			path = e.Path
		}
	}

	log.Info("a request lacks the protection that its export demands: unless the client negotiates it, "+
		"mount with these options",
		"client", refused.Client, "path", path, "demands", demands,
		"has", exportfs.Describe(refused.Flavor, refused.Transport))
}
