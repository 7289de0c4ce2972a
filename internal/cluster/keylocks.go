package cluster

import (
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// A backup that its bucket has locked is lost all the same if its key is. The cluster does not know
// what a job has locked, so it assumes the most: that the job has made a backup just before it was
// removed, or lost its lock or its key.

// keyLocks maps the name of each stored key to the time until which the jobs that use it would lock
// a backup that is made now. It leaves out the jobs without a lock.
func (s *State) keyLocks(now time.Time) map[string]time.Time {
	locks := map[string]time.Time{}
	for i := range s.Volumes {
		for _, job := range s.Volumes[i].Spec.Backups {
			name, isStored := config.StoredName(job.Repository.KeyFile)
			if !isStored || job.Lock == 0 {
				continue
			}
			if until := job.LockUntil(now); until.After(locks[name]) {
				locks[name] = until
			}
		}
	}
	return locks
}

// recordKeyLocks sets LockedUntil in the keys whose backups the command has stopped locking, or
// locks for a shorter time. before is the state without the command.
func (c *change) recordKeyLocks(before *State) {
	if c.state.Version < clusterversion.LockedBackupKeys || c.state.Revision == before.Revision {
		return
	}

	former, current := before.keyLocks(c.cmd.Time), c.state.keyLocks(c.cmd.Time)
	for i := range c.state.Secrets {
		key := &c.state.Secrets[i]
		until := former[key.Name]
		if until.After(current[key.Name]) && until.After(key.LockedUntil) {
			key.LockedUntil = until
		}
	}
}

// checkKeyLock refuses to let a remote caller remove or replace a secret whose backups may be
// locked. Root on a data node could destroy it anyway, and must be able to discard a leaked one.
func (c *change) checkKeyLock(key *StoredSecret) error {
	if !c.cmd.Remote || !key.LockedUntil.After(c.cmd.Agreed) {
		return nil
	}
	return refuse(CodeLocked, "secret %s is the key of backups that may be locked until %s; "+
		"wait until then, or run the command as root on a data node, without --node",
		key.Name, key.LockedUntil.UTC().Format(time.RFC3339))
}

// checkRemoteControl refuses something that gives a remote caller control of the nodes, if the
// backups of any stored key may be locked beyond agreed (see Command.Agreed). what describes it,
// such as "a recovery".
func (s *State) checkRemoteControl(what string, agreed time.Time) error {
	if s.Version < clusterversion.LockedBackupKeys {
		return nil
	}

	inUse := s.keyLocks(agreed)
	for _, key := range s.Secrets {
		if inUse[key.Name].After(agreed) || key.LockedUntil.After(agreed) {
			return refuse(CodeLocked, "secret %s is the key of locked backups, and %s could be used to destroy it; "+
				"run the command as root on a data node, without --node", key.Name, what)
		}
	}
	return nil
}
