package volumeserver

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/drill"
	"holdfast/internal/base/abridge"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

const (
	// maxExportUses bounds the record of one connection.
	maxExportUses = 256
	// maxUnreportedChanges bounds the former rules of one connection.
	maxUnreportedChanges = 8
	// maxLossWarnings is how many warnings one change of the exports gets.
	maxLossWarnings = 10
	// lossNameTimeout limits the wait for new host names, and is less than a command's wait.
	lossNameTimeout = time.Second
)

// exportUse is a way in which a client has used an export.
type exportUse struct {
	export    uint32
	flavor    uint32
	transport exportfs.Transport
}

// exportUses records the exports that a connection has used. The protocols do not tell a server
// what a client has mounted. The zero value is ready for use.
type exportUses struct {
	// latest spares most requests the mutex. It is nil until the first NFS request.
	latest atomic.Pointer[exportUse]

	mu  sync.Mutex
	all map[exportUse]*exportUse
	// former holds the client's rules from before each change that has not been reported yet.
	former []formerRules
}

// formerRules are the rules that a client had until a change of the exports.
type formerRules struct {
	changed time.Time
	exports []exportfs.Export
	// fromPort applies at the client's port. proved applies with Kerberos, which makes any port
	// count as privileged.
	fromPort, proved []exportfs.Rule
	// drillExports has the IDs of the temporary exports of drills.
	drillExports []uint32
}

// addPaths adds the paths of the exports to a map by their IDs.
func (r *formerRules) addPaths(paths map[uint32]string) {
	for i := range r.exports {
		paths[exportfs.ID(r.exports[i].Path)] = r.exports[i].Path
	}
}

// note records an NFS request. Only one that has succeeded shows that its export is in use.
func (u *exportUses) note(req *request, succeeded bool) {
	if req.Call.Prog != rpc.ProgNFS {
		return
	}
	use := exportUse{flavor: req.Call.Auth.Flavor, transport: req.Transport}
	if succeeded {
		use.export = req.Target.Export
	}
	if latest := u.latest.Load(); latest != nil && (use.export == 0 || use == *latest) {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	known := u.all[use]
	if known == nil {
		known = new(use)
		if u.all == nil {
			u.all = map[exportUse]*exportUse{}
		}
		if use.export != 0 && len(u.all) < maxExportUses {
			u.all[use] = known
		}
	}
	u.latest.Store(known)
}

// any reports whether one of the recorded uses matches.
func (u *exportUses) any(matches func(exportUse) bool) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	for use := range u.all {
		if matches(use) {
			return true
		}
	}
	return false
}

// rememberRules keeps the rules of the connected clients, before the exports change.
func (s *Server) rememberRules() {
	table := s.access.exports
	var drillExports []uint32
	for _, export := range table.Exports() {
		if strings.HasPrefix(path.Base(export.Path), drill.FilePrefix) {
			drillExports = append(drillExports, exportfs.ID(export.Path))
		}
	}

	for _, conn := range s.clientConns() {
		conn.exportUses.remember(formerRules{
			changed:      time.Now(),
			exports:      table.Exports(),
			fromPort:     table.RulesFrom(conn.RemoteAddr()),
			proved:       table.Rules(conn.RemoteAddr().Addr()),
			drillExports: drillExports,
		})
	}
}

func (u *exportUses) remember(rules formerRules) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if len(u.former) == maxUnreportedChanges {
		u.former = slices.Delete(u.former, 0, 1)
	}
	u.former = append(u.former, rules)
}

// clientConns returns the connections that have sent an NFS request.
func (s *Server) clientConns() []*clientConn {
	var conns []*clientConn
	for _, conn := range s.clients.conns.server.Conns() {
		// A connection has no value while it is being accepted.
		if client, ok := conn.Value().(*clientConn); ok && client.exportUses.latest.Load() != nil {
			conns = append(conns, client)
		}
	}
	return conns
}

// take returns and forgets the rules from before the recent changes. It also returns the uses, or
// none if there are too many to know them all.
func (u *exportUses) take() ([]formerRules, []exportUse) {
	u.mu.Lock()
	defer u.mu.Unlock()

	former := slices.DeleteFunc(u.former, func(rules formerRules) bool { return isForgotten(rules.changed) })
	u.former = nil
	if len(u.all) == maxExportUses {
		return former, nil
	}
	return former, slices.Collect(maps.Keys(u.all))
}

// accessLoss is what a change of the exports has taken from some clients.
type accessLoss struct {
	export uint32
	// effect continues a sentence that begins with the export, and says what to do.
	effect string
	// uncertain means that the clients may not have mounted the export, or may still be admitted
	// by a name.
	uncertain bool
}

// lossWarnings names the connected clients that recent changes of the exports have taken access
// from, and says what they must do.
func (s *Server) lossWarnings(ctx context.Context) (warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, lossNameTimeout)
	defer cancel()

	clients := map[accessLoss][]netip.Addr{}
	paths := map[uint32]string{}
	for _, conn := range s.clientConns() {
		changes, uses := conn.exportUses.take()
		for _, former := range changes {
			for _, loss := range s.lossesOf(ctx, conn, &former, uses) {
				clients[loss] = append(clients[loss], conn.RemoteAddr().Addr().Unmap().WithZone(""))
				if paths[loss.export] == "" {
					former.addPaths(paths)
				}
			}
		}
	}
	if len(clients) == 0 {
		return nil
	}

	locks := s.locksByAddress()
	for loss, addrs := range clients {
		verb := "affects"
		if loss.uncertain {
			verb = "may affect"
		}
		slices.SortFunc(addrs, netip.Addr.Compare)
		warnings = append(warnings, fmt.Sprintf("volume %s: this %s the clients %s, because export %s %s",
			s.name, verb, nameClients(slices.Compact(addrs), locks), abridge.Name(paths[loss.export]), loss.effect))
	}

	// The certain ones sort first.
	slices.Sort(warnings)
	if more := len(warnings) - maxLossWarnings; more > 0 {
		warnings = append(warnings[:maxLossWarnings], fmt.Sprintf(
			"volume %s: %d more warnings about clients were left out; see `holdfast clients`", s.name, more))
	}
	return warnings
}

// lossesOf compares a connection's former rules with its present ones, for the exports in uses.
// Without uses, as for a mount that has been idle since a failover, it returns the first loss in
// any export.
func (s *Server) lossesOf(
	ctx context.Context, conn *clientConn, former *formerRules, uses []exportUse,
) (losses []accessLoss) {
	table := s.access.exports
	client := conn.RemoteAddr()
	unresolved := table.Prepare(ctx, client.Addr()) != nil

	guessed := len(uses) == 0
	if guessed {
		latest := conn.exportUses.latest.Load()
		for _, rule := range former.proved {
			if slices.Contains(former.drillExports, rule.Export) {
				continue // only the drill has used it
			}
			uses = append(uses, exportUse{export: rule.Export, flavor: latest.flavor, transport: latest.transport})
		}
	}

	fromPort := table.RulesFrom(client)
	proved := table.Rules(client.Addr())
	for _, use := range uses {
		effect := describeLoss(use, former.fromPort, fromPort)
		if use.flavor != rpc.AuthSys && use.flavor != rpc.AuthNone {
			effect = describeLoss(use, former.proved, proved)
		}
		if effect == "" {
			continue
		}

		losses = append(losses, accessLoss{export: use.export, effect: effect, uncertain: guessed || unresolved})
		if guessed {
			break
		}
	}
	return losses
}

// describeLoss returns an accessLoss.effect, or "" if the rules after a change allow all that those
// before it did.
func describeLoss(use exportUse, before, after []exportfs.Rule) string {
	request := volume.Request{Call: rpc.Call{Auth: rpc.Auth{Flavor: use.flavor}}, Transport: use.transport}
	request.Rules = before
	old, wasAdmitted := request.Rule(use.export)
	if !wasAdmitted {
		return ""
	}

	request.Rules = after
	listed, isListed := request.ListedRule(use.export)
	rule, isAdmitted := request.EffectiveRule(listed)
	switch {
	case !isListed:
		return "no longer admits them. Their programs get errors, and lose what they have not yet written. " +
			"Unmount it on each, or admit them again at once"
	case !isAdmitted:
		return "now demands " + exportfs.Demands(listed) + ". Mount it again with that on each"
	case rule.ReadOnly && !old.ReadOnly:
		return "is now read-only for them. Their programs lose what they have not yet written. " +
			"Stop the programs that write there, or give the clients the option rw again at once"
	case rule.Squash == exportfs.SquashAll && old.Squash != exportfs.SquashAll:
		return "now maps all their users to the anonymous user. Check the programs that use it on each"
	case rule.Squash == exportfs.SquashRoot && old.Squash == exportfs.SquashNone:
		return "now maps their root to the anonymous user. Check the programs that use it as root on each"
	}
	return ""
}
