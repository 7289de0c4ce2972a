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
	gate    *gateway.Gateway
	access  *access
	keyring *keyring.Ring
	server  gss.Server
	rules   atomic.Pointer[[]exportfs.Principal]
	domain  atomic.Pointer[string] // config.VolumeSpec.OwnerDomain
	sealed  []byte                 // the keytab in effect; owned by configure
}

// configure applies a volume's keytab and rules.
func (k *kerberos) configure(v *cluster.Volume) {
	var rules []exportfs.Principal
	for _, text := range v.Spec.Principals {
		if rule, err := exportfs.ParsePrincipal(text); err == nil { // the cluster has validated them
			rules = append(rules, rule)
		}
	}
	k.rules.Store(&rules)
	k.domain.Store(new(v.Spec.OwnerDomain))
	if !bytes.Equal(k.sealed, v.Keys.Keytab.Sealed) {
		keytab, err := k.keyring.Keytab(v)
		k.problems.Note(api.FaultNotInEffect, "the keytab", err)
		k.server.SetKeytab(keytab)
		k.sealed = v.Keys.Keytab.Sealed
	}
}

// domainFor returns gateway.Request.Domain for a call to a service in realm.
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

// verify is the first step of a request with RPCSEC_GSS.
func (k *kerberos) verify(r *request) gateway.Wait {
	o := k.server.Open(r.rec.Bytes(), time.Now())
	if o.Err != nil {
		k.logRefusal(r.conn.RemoteAddr(), o.Err)
	}
	if client := r.conn.RemoteAddr(); o.Stale && k.access.mayAdmit(client.Addr()) {
		k.gate.Rejected(client, o.XID)
	}
	switch {
	case o.Request != nil:
		r.verified = o.Request
		r.stage = identifying
		return gateway.Proceed
	case o.Reply != nil:
		r.conn.Reply(o.Reply)
	default:
		r.conn.Close()
	}
	r.rec.Done()
	return gateway.Finished
}

// identify maps the principal of a request to a user, and waits once for the name service.
func (k *kerberos) identify(r *request) gateway.Wait {
	auth, client := &r.verified.Call.Auth, r.conn.RemoteAddr()
	known, pending := k.access.groups.Identify(client.Addr(), *k.rules.Load(), r.verified.Realm, auth)
	if pending != nil && r.PendingLookup == nil {
		r.PendingLookup = pending
		return awaitPrincipal
	}
	if r.PendingLookup != nil && known && auth.UID == rpc.NoID && k.access.refusals.fresh(refusal{client.Addr(), auth.Principal}, time.Now()) {
		k.log.Info("a Kerberos principal is anonymous, because this node knows no such user (`getent passwd`)", "client", client, "principal", auth.Principal)
	}
	r.identified = known
	r.stage = decoding
	return gateway.Proceed
}

func (k *kerberos) logRefusal(client netip.AddrPort, err error) {
	var remedy string
	switch _, skewed := errors.AsType[*krb5.SkewError](err); {
	case skewed:
		remedy = "set the clocks (`holdfast doctor`)"
	case errors.Is(err, gss.ErrNoKeytab):
		remedy = "if it is to use Kerberos, run `holdfast volume keys set`"
	case errors.Is(err, krb5.ErrNoKey):
		remedy = "compare `holdfast volume keys show` with `kvno` on the client"
	case errors.Is(err, krb5.ErrExpired):
		remedy = "the user needs a new ticket (`kinit`)"
	case errors.Is(err, gss.ErrReplay):
		remedy = "if this recurs, look for an attacker on the network"
	default:
		remedy = "the client is faulty, or the request was changed on its way"
	}
	if k.access.refusals.fresh(refusal{client.Addr(), remedy}, time.Now()) {
		k.log.Info("a Kerberos request was refused: "+remedy, "client", client, "err", err)
	}
}
