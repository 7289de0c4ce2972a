package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/wire/krb5"
)

const (
	// maxTracked bounds each table of credentialUse, since clients choose their addresses.
	maxTracked = 1 << 15
	// refusalMemory is how long a refusal is reported. A Linux client tries again sooner than that.
	refusalMemory = time.Minute
	// maxNamedClients is how many clients an alert or a warning names.
	maxNamedClients = 10
)

// What a client must do, for each way in which it can lose its access.
const (
	remedyTicket = "their Kerberos tickets are for a key that the volume no longer has. " +
		"On each, at once, run `systemctl restart rpc-gssd`, and have every user run `kinit`"
	remedyNoKeytab = "the volume no longer has a keytab. " +
		"Set one at once, or mount the volume again on each without Kerberos"
	remedyCertificate = "their TLS certificates are no longer accepted. " +
		"Give each a new one (`holdfast cert add NAME --nfs`), and run `systemctl restart tlshd` there"
	remedyTrust = "the volume's TLS certificate has another issuer now, and they cannot reconnect unless " +
		"they trust it. Check x509.truststore in /etc/tlshd.conf on each, before the next failover"
)

// credentialUse tracks which clients rely on which credentials, and which are refused. A mounted
// client that is refused cannot renew its lease, and so loses its locks, but cannot tell anyone.
// The zero value is ready for use.
type credentialUse struct {
	mu sync.Mutex
	// tickets holds when the newest ticket of each client for each key expires.
	tickets map[ticketUse]time.Time
	// withdrawals holds when clients have lost a credential, until they are reported.
	withdrawals map[withdrawal]time.Time
	refusals    map[netip.Addr]lastRefusal
}

type ticketUse struct {
	client netip.Addr
	key    krb5.KeyID
}

type withdrawal struct {
	client netip.Addr
	remedy string
}

type lastRefusal struct {
	since, at time.Time
	why       string
	// routine means that a single one may be part of a negotiation, or be fixed at once.
	routine bool
}

// remember stores a value in a table of at most maxTracked entries. If that is full, it first drops
// the entries that are stale.
func remember[K comparable, V any](table *map[K]V, key K, value V, stale func(V) bool) {
	if *table == nil {
		*table = map[K]V{}
	}
	if len(*table) >= maxTracked {
		maps.DeleteFunc(*table, func(_ K, old V) bool { return stale(old) })
	}
	if len(*table) >= maxTracked {
		clear(*table) // or each further entry would cost another pass
	}
	(*table)[key] = value
}

// noteTicket records that a client has established a Kerberos context.
func (u *credentialUse) noteTicket(client netip.Addr, session *krb5.Session) {
	u.mu.Lock()
	defer u.mu.Unlock()

	use := ticketUse{client: client.Unmap(), key: session.Key}
	if session.Expires.After(u.tickets[use]) {
		remember(&u.tickets, use, session.Expires, time.Now().After)
	}
}

// noteKeytab records which clients have valid tickets that a new keytab, which may be nil, refuses.
func (u *credentialUse) noteKeytab(keytab *krb5.Keytab) {
	u.mu.Lock()
	defer u.mu.Unlock()

	remedy := remedyTicket
	if keytab == nil {
		remedy = remedyNoKeytab
	}

	kept := map[krb5.KeyID]bool{}
	for use, expires := range u.tickets {
		if _, known := kept[use.key]; !known {
			kept[use.key] = keytab.Has(use.key)
		}
		if kept[use.key] {
			continue
		}

		delete(u.tickets, use)
		if expires.After(time.Now()) {
			u.withdrawLocked(use.client, remedy)
		}
	}
}

// withdraw records that a client has lost a credential, and what it must do.
func (u *credentialUse) withdraw(client netip.Addr, remedy string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.withdrawLocked(client, remedy)
}

func (u *credentialUse) withdrawLocked(client netip.Addr, remedy string) {
	remember(&u.withdrawals, withdrawal{client: client.Unmap(), remedy: remedy}, time.Now(), isForgotten)
}

func isForgotten(at time.Time) bool { return time.Since(at) > refusalMemory }

// takeWithdrawals returns the clients that have recently lost a credential, by their remedy, and
// forgets them.
func (u *credentialUse) takeWithdrawals() map[string][]netip.Addr {
	u.mu.Lock()
	defer u.mu.Unlock()

	byRemedy := map[string][]netip.Addr{}
	for lost, at := range u.withdrawals {
		if !isForgotten(at) {
			byRemedy[lost.remedy] = append(byRemedy[lost.remedy], lost.client)
		}
	}
	clear(u.withdrawals)
	return byRemedy
}

// noteRefusal records that a client is kept out, and why. A routine refusal counts only if it keeps
// recurring.
func (u *credentialUse) noteRefusal(client netip.Addr, why string, routine bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	client = client.Unmap()
	now := time.Now()
	refused := lastRefusal{since: now, at: now, why: why, routine: routine}
	if previous := u.refusals[client]; !isForgotten(previous.at) {
		if routine && !previous.routine {
			return
		}
		refused.since = previous.since
	}
	remember(&u.refusals, client, refused, func(old lastRefusal) bool { return isForgotten(old.at) })
}

// refused returns the clients that are being refused, with the reasons.
func (u *credentialUse) refused() map[netip.Addr]string {
	const negotiationTime = 5 * time.Second
	u.mu.Lock()
	defer u.mu.Unlock()

	reasons := map[netip.Addr]string{}
	for client, last := range u.refusals {
		switch {
		case isForgotten(last.at):
			delete(u.refusals, client)
		case !last.routine || last.at.Sub(last.since) > negotiationTime:
			reasons[client] = last.why
		}
	}
	return reasons
}

// locksByAddress counts the locks of each client machine that has any.
func (s *Server) locksByAddress() map[netip.Addr]int {
	locks := map[netip.Addr]int{}
	for _, client := range s.clients.sharedList.get(s.host, s.clients.list) {
		if client.Locks > 0 {
			locks[parseClientAddr(client.Address)] += client.Locks
		}
	}
	return locks
}

// refusalFaults reports the clients that hold locks and are being refused.
func (s *Server) refusalFaults() (faults []api.Fault) {
	refused := s.access.credentials.refused()
	if len(refused) == 0 {
		return nil
	}

	locks := s.locksByAddress()
	for _, client := range slices.SortedFunc(maps.Keys(refused), netip.Addr.Compare) {
		if locks[client] > 0 && len(faults) < maxNamedClients {
			why := refused[client]
			if why != delistedReason { // such a client can still renew its lease
				why += ". After 90 seconds, other clients can take an NFSv4 client's locks"
			}

			fault := s.fault(api.FaultClientRefused, why)
			fault.Setting = client.String()
			faults = append(faults, fault)
		}
	}
	return faults
}

// withdrawals implements peerapi.OpWithdrawals.
func (s *Server) withdrawals(ctx context.Context, want peerapi.SettingsRevision) (warnings []string, err error) {
	if _, err := s.awaitSettings(ctx, want); err != nil {
		return nil, err
	}
	s.tls.closeUntrusted() // in case that is still under way

	warnings = s.lossWarnings(ctx)
	byRemedy := s.access.credentials.takeWithdrawals()
	if len(byRemedy) == 0 {
		return warnings, nil
	}

	locks := s.locksByAddress()
	for _, remedy := range slices.Sorted(maps.Keys(byRemedy)) {
		warnings = append(warnings, describeWithdrawal(s.name, byRemedy[remedy], locks, remedy))
	}
	return warnings, nil
}

// describeWithdrawal returns the warning about the clients of a volume that need the same remedy.
func describeWithdrawal(volume string, clients []netip.Addr, locks map[netip.Addr]int, remedy string) string {
	text := fmt.Sprintf("volume %s: this affects the clients %s, because %s",
		volume, nameClients(clients, locks), remedy)
	if slices.ContainsFunc(clients, func(client netip.Addr) bool { return locks[client] > 0 }) {
		text += ". A client that is refused for 90 seconds can lose its locks"
	}
	return text
}

// nameClients lists some of the clients, beginning with those that hold locks.
func nameClients(clients []netip.Addr, locks map[netip.Addr]int) string {
	slices.SortFunc(clients, func(a, b netip.Addr) int { return cmp.Or(cmp.Compare(locks[b], locks[a]), a.Compare(b)) })

	var names []string
	for _, client := range clients[:min(len(clients), maxNamedClients)] {
		if locks[client] > 0 {
			names = append(names, client.String()+" (holds locks)")
		} else {
			names = append(names, client.String())
		}
	}
	if more := len(clients) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return strings.Join(names, ", ")
}
