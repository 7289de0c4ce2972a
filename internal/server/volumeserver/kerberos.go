package volumeserver

import (
	"bytes"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/keyring"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/gss"
	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/rpc"
)

// kerberos authenticates the calls that have RPCSEC_GSS, and maps their principals to users.
type kerberos struct {
	environment
	gate         *gateway.Gateway
	access       *access
	keyring      *keyring.Ring
	server       gss.Server
	rules        atomic.Pointer[[]exportfs.Principal]
	domain       atomic.Pointer[string] // config.VolumeSpec.OwnerDomain
	sealedKeytab []byte                 // the keytab in effect; owned by configure
	// unreadable is set if that could not be opened, as happens until a node is readmitted.
	unreadable bool
}

// configure applies a volume's keytab and rules.
func (k *kerberos) configure(settings *cluster.Settings) {
	vol := &cluster.Volume{Spec: settings.Spec, Keys: settings.Keys}

	var rules []exportfs.Principal
	for _, text := range vol.Spec.Principals {
		// The cluster has validated the rules.
		if rule, err := exportfs.ParsePrincipal(text); err == nil {
			rules = append(rules, rule)
		}
	}
	k.rules.Store(&rules)
	k.domain.Store(new(vol.Spec.OwnerDomain))

	if k.unreadable || !bytes.Equal(k.sealedKeytab, vol.Keys.Keytab.Sealed) {
		keytab, err := k.keyring.Keytab(vol)
		k.problems.SetResult(api.FaultNotInEffect, "the keytab", err)
		k.unreadable = err != nil
		k.server.SetKeytab(keytab)
		k.access.credentials.noteKeytab(keytab)
		k.sealedKeytab = vol.Keys.Keytab.Sealed
	}
}

// domainFor returns the domain of NFSv4 owner names for a call to a service in realm, or "" if the
// volume uses none. Unless a domain is configured, it is the realm in lower case.
func (k *kerberos) domainFor(realm string) string {
	switch domain := *k.domain.Load(); domain {
	case "":
		return strings.ToLower(realm)
	case config.NoOwnerDomain:
		return ""
	default:
		return domain
	}
}

// KerberosClockAhead returns how far the clock of the last Kerberos client was ahead.
func (s *Server) KerberosClockAhead() time.Duration { return s.kerberos.server.ClientAhead() }

// verify is the first step of a request with RPCSEC_GSS. It authenticates the call and passes it on
// to the next stage. A call that is not to be executed ends here, with a reply or with its
// connection closed.
func (k *kerberos) verify(req *request) gateway.Wait {
	outcome := k.server.Open(req.record.Bytes(), time.Now())
	client := req.conn.RemoteAddr()
	if outcome.Err != nil {
		k.logRefusal(client, outcome.Err)
	}
	if outcome.Established != nil {
		k.access.credentials.noteTicket(client.Addr(), outcome.Established)
	}
	if outcome.Stale && k.access.mayAdmit(client.Addr()) {
		// The client will repeat the call with a new context, and perhaps with another XID. The
		// gateway must know, in case it has executed an earlier transmission.
		k.gate.NoteRejection(client, outcome.XID)
	}

	switch {
	case outcome.Request != nil:
		req.gssRequest = outcome.Request
		req.stage = identifying
		return gateway.Proceed
	case outcome.Reply != nil:
		req.conn.Reply(outcome.Reply)
	default:
		// The call gets no reply. Closing the connection makes a genuine client send it again.
		req.conn.Close()
	}
	req.record.Done()
	return gateway.Finished
}

// identify maps the principal of a request to a user. If that needs the name service, it returns
// awaitPrincipal and is called again after the wait. The request then proceeds even if the lookup
// has not finished.
func (k *kerberos) identify(req *request) gateway.Wait {
	auth := &req.gssRequest.Call.Auth
	client := req.conn.RemoteAddr()
	known, pending := k.access.groups.Identify(client.Addr(), *k.rules.Load(), req.gssRequest.Realm, auth)

	hasWaited := req.PendingLookup != nil
	if pending != nil && !hasWaited {
		req.PendingLookup = pending
		return awaitPrincipal
	}

	noSuchUser := hasWaited && known && auth.UID == rpc.NoID
	if noSuchUser && k.access.refusals.claimLogLine(refusal{addr: client.Addr(), reason: auth.Principal}, time.Now()) {
		k.log.Info("a Kerberos principal is anonymous, because this node knows no such user (`getent passwd`)",
			"client", client, "principal", auth.Principal)
	}

	req.identified = known
	req.stage = decoding
	return gateway.Proceed
}

// logRefusal logs a request that failed verification, with the likely remedy.
func (k *kerberos) logRefusal(client netip.AddrPort, err error) {
	var remedy string
	refusesMachine := true // and not just one user or request
	_, skewed := errors.AsType[*krb5.SkewError](err)
	switch {
	case skewed:
		remedy = "set the clocks (`holdfast doctor`)"
	case errors.Is(err, gss.ErrNoKeytab):
		remedy = "if it is to use Kerberos, run `holdfast volume keys set " + k.name + " --keytab FILE`"
	case errors.Is(err, krb5.ErrNoKey):
		remedy = "its ticket is for a key that the volume lacks: run `systemctl restart rpc-gssd` and `kinit` there, " +
			"or compare `holdfast volume keys show " + k.name + "` with `kvno`"
	case errors.Is(err, krb5.ErrExpired):
		remedy = "the user needs a new ticket (`kinit`)"
		refusesMachine = false
	case errors.Is(err, gss.ErrReplay):
		remedy = "if this recurs, look for an attacker on the network"
		refusesMachine = false
	default:
		remedy = "the client is faulty, or the request was changed on its way"
		refusesMachine = false
	}

	if refusesMachine {
		k.access.credentials.noteRefusal(client.Addr(), "Kerberos has failed; "+remedy, true /* routine */)
	}
	if k.access.refusals.claimLogLine(refusal{addr: client.Addr(), reason: remedy}, time.Now()) {
		k.log.Info("a Kerberos request was refused: "+remedy, "client", client, "err", err)
	}
}
