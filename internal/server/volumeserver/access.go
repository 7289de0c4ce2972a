package volumeserver

import (
	"context"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/server/denial"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// access holds the tables that determine a client's rights.
type access struct {
	environment
	exports     *export.Table
	groups      *idmap.Table
	refusals    mountRefusals
	credentials credentialUse
	denials     denial.Log
	// recordsDenials is positive while this node leads.
	recordsDenials atomic.Int32
	// readOnly maps an export's ID to whether no client may change its files.
	readOnly atomic.Pointer[map[uint32]bool]
	// opensAudited holds the IDs of the exports whose opens the audit log records.
	opensAudited atomic.Pointer[map[uint32]bool]
	restrictions restrictions
}

// newAccess loads the host names that were last resolved for the volume.
func newAccess(env environment, machine platform.Platform) *access {
	a := &access{environment: env, exports: export.NewTable(machine), groups: idmap.New(env.log)}
	if err := a.exports.Remember(filepath.Join(env.dir, namesFile), a.log); err != nil {
		a.log.Warn("clients that are allowed only by host name must wait for the name server", "err", err)
	}
	return a
}

// setExports applies the configured exports. version is the cluster version.
func (a *access) setExports(spec *config.VolumeSpec, version uint32) error {
	table, err := spec.Table()
	if err != nil {
		return err
	}

	readOnly := make(map[uint32]bool)
	opensAudited := make(map[uint32]bool)
	mayWrite := func(c exportfs.Client) bool { return !c.Options.ReadOnly }
	for _, entry := range table {
		id := exportfs.ID(entry.Path)
		readOnly[id] = !slices.ContainsFunc(entry.Clients, mayWrite)
		if entry.Traits.Audit == exportfs.AuditOpens {
			opensAudited[id] = true
			opensAudited[0] = true // stands for a request that may reach any export
		}
	}

	a.readOnly.Store(&readOnly)
	a.opensAudited.Store(&opensAudited)
	if version < clusterversion.DelegationTerms {
		a.restrictions.note(a.exports.Exports(), table)
	}
	return a.exports.Set(table)
}

// unwritable reports whether no client may change the files of an export. The exports that enclose
// it do not matter, because an export's own rules apply however a client reaches it.
func (a *access) unwritable(export uint32) bool { return (*a.readOnly.Load())[export] }

// auditsOpens reports whether an export's opens are recorded, which a delegation would hide.
func (a *access) auditsOpens(export uint32) bool { return (*a.opensAudited.Load())[export] }

// needsOpens reports whether the server has to see every open in an export, whatever the volume's
// setting for delegations.
func (a *access) needsOpens(export uint32) bool {
	return a.auditsOpens(export) || a.restrictions.isRecent(export)
}

// delegates reports whether clients may get delegations for the files of an export.
func (a *access) delegates(export uint32) bool {
	return a.spec.Load().Delegates(a.unwritable(export)) && !a.needsOpens(export)
}

// delegatesOld reports whether clients may get delegations for the old files of an export.
func (a *access) delegatesOld(export uint32) bool {
	return a.spec.Load().Delegations == config.DelegationsOld && !a.needsOpens(export)
}

// couldDelegateOld reports whether an export has no delegations only because they are off by
// default. The setting none is a decision, which needs no advice.
func (a *access) couldDelegateOld(export uint32) bool {
	readOnly, exists := (*a.readOnly.Load())[export]
	writable := !readOnly && (exists || export == 0) // 0 stands for a request that may reach any
	return a.spec.Load().Delegations == config.DelegationsAuto && writable && !a.auditsOpens(export)
}

// rule returns a client's rule for an export, and false if the export does not admit the client.
func (a *access) rule(client netip.AddrPort, export uint32) (exportfs.Rule, bool) {
	request := volume.Request{Rules: a.exports.RulesFrom(client)}
	return request.ListedRule(export)
}

// mayAdmit reports whether an export admits an address, or may do so once host names are resolved.
func (a *access) mayAdmit(addr netip.Addr) bool {
	if len(a.exports.Rules(addr)) > 0 {
		return true
	}

	// A privileged port matches the rules with and without the option insecure.
	const privilegedPort = 1
	return len(a.exports.UnresolvedRules(netip.AddrPortFrom(addr, privilegedPort))) > 0
}

// awaitNames waits for pending lookups of the host names that determine a client's access rights.
// The connection's reader calls it when a request depends on those names.
func (a *access) awaitNames(c *rpc.Conn) {
	ctx, cancel := context.WithTimeout(a.ctx, nameTimeout)
	defer cancel()
	// If the lookup does not finish, the client is asked to retry.
	_ = a.exports.Prepare(ctx, c.RemoteAddr().Addr())
}

// nameTimeout limits how long a client waits for a name lookup when no export admits it by address.
const nameTimeout = 2 * time.Second

// namesFile, in the volume's directory, caches the last known addresses of the names in client
// lists.
const namesFile = "names.json"

// ownerID asks the name service for the numeric ID of a user that NFSv4 names, or of a Unix group
// if group is set. It returns false if the name is unknown or the lookup did not finish in time.
func (a *access) ownerID(ctx context.Context, name string, group bool) (uint32, bool) {
	// The lookup is for no client, hence the zero address. Owner never blocks, so it is asked again
	// once a pending lookup has finished.
	text, settled := a.groups.Owner(netip.Addr{}, name, group)
	if settled != nil {
		idmap.Wait(ctx, settled)
		text, _ = a.groups.Owner(netip.Addr{}, name, group)
	}

	id, err := strconv.ParseUint(text, 10, 32)
	return uint32(id), err == nil
}
