package cluster

import (
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

func volumeWithKey(file string) config.VolumeSpec {
	volume := spec("v", "10.0.0.50/24")
	volume.Backups = []config.Backup{{Name: "job", Repository: config.Repository{Location: "/b", KeyFile: file}}}
	return volume
}

func storeCommand(name string, kind config.SecretKind, replace bool) Command {
	stored := StoredSecret{Name: name, Kind: kind, Sealed: []byte("sealed")}
	return Command{SetSecret: &SetSecret{Secret: stored, Replace: replace}}
}

func TestStoredSecrets(t *testing.T) {
	b := newBench(t)
	add := Command{AddVolume: &AddVolume{Spec: volumeWithKey("secret:k")}}
	remove := Command{RemoveSecret: &RemoveSecret{Name: "k"}}
	b.refusedWith(CodeInvalid, "not found", add)

	b.must(storeCommand("k", config.MailPassword, false))
	b.refusedWith(CodeInvalid, "not backup-key", add)
	b.refusedWith(CodeConflict, "--replace", storeCommand("k", config.MailPassword, false))
	b.refusedWith(CodeConflict, "with the kind", storeCommand("k", config.BackupKey, true))
	b.must(remove)

	b.must(storeCommand("k", config.BackupKey, false))
	b.must(storeCommand("k", config.BackupKey, true))
	b.must(add)
	b.refusedWith(CodeConflict, "change-key", storeCommand("k", config.BackupKey, true))
	b.refusedWith(CodeConflict, "backup job job of volume v", remove)

	other := storeCommand("other", config.BackupKey, false)
	other.SetSecret.Secret.Sealed = make([]byte, maxSecretsBytes)
	b.refusedWith(CodeConflict, "at most", other)
	other.SetSecret.Generation = 1
	b.refusedWith(CodeConflict, "replaced its keys", other)

	state := b.m.State()
	if public := state.WithoutSecrets(); public.Secrets[0].Sealed != nil || state.Secrets[0].Sealed == nil {
		t.Errorf("got %v from %v, want the value only in the original", public.Secrets, state.Secrets)
	}
}

const backupLock = 720 * time.Hour

// lockingVolume returns a volume whose job locks its backups for the given time.
func lockingVolume(keyFile string, lock time.Duration) config.VolumeSpec {
	volume := volumeWithKey(keyFile)
	volume.Backups[0].Repository.Location = "s3://backups/v"
	volume.Backups[0].Lock = config.Duration(lock)
	return volume
}

// newLockingBench returns a bench with a job that locks its backups, whose key is the secret k.
func newLockingBench(t *testing.T, version uint32) *bench {
	b := emptyBench(t)
	b.must(Command{Init: &Init{ID: "cid", Node: Node{Number: 1, Name: "a", MaxVersion: version}}})
	b.must(storeCommand("k", config.BackupKey, false))
	b.must(storeCommand("other", config.BackupKey, false))
	b.must(Command{AddVolume: &AddVolume{Spec: lockingVolume("secret:k", backupLock)}})
	return b
}

// remotely returns a command as an administrator sends it at the given time.
func remotely(cmd Command, agreed time.Time) Command {
	cmd.Remote = true
	cmd.Agreed = agreed
	return cmd
}

func TestKeyOfLockedBackupsStays(t *testing.T) {
	set := func(volume config.VolumeSpec) Command { return Command{SetVolume: &SetVolume{Spec: volume}} }
	removeJob := set(spec("v", "10.0.0.50/24"))
	remove := Command{RemoveSecret: &RemoveSecret{Name: "k"}}
	replace := storeCommand("k", config.BackupKey, true)

	for name, steps := range map[string][]Command{
		"the job is removed":     {removeJob},
		"the volume is removed":  {{RemoveVolume: &RemoveVolume{Name: "v"}}},
		"the key is changed":     {set(lockingVolume("secret:other", backupLock))},
		"the lock is removed":    {set(lockingVolume("secret:k", 0)), removeJob},
		"the lock is shortened":  {set(lockingVolume("secret:k", 25*time.Hour)), removeJob},
		"a shorter lock follows": {removeJob, set(lockingVolume("secret:k", 25*time.Hour)), removeJob},
	} {
		t.Run(name, func(t *testing.T) {
			b := newLockingBench(t, clusterversion.Newest)
			b.now = b.now.Add(10 * backupLock)
			lastLock := b.m.State().Volume("v").Spec.Backups[0].LockUntil(b.now)
			for _, step := range steps {
				b.must(remotely(step, b.now))
			}

			// The clock of the leader alone ends no lock.
			b.now = lastLock.Add(time.Hour)
			b.refusedWith(CodeLocked, "locked", remotely(remove, lastLock.Add(-time.Second)))
			b.refusedWith(CodeLocked, "locked", remotely(replace, lastLock.Add(-time.Second)))
			b.must(remotely(replace, lastLock))
			b.must(remotely(remove, lastLock))
		})
	}
}

// TestKeyOfLockedBackupsGuardsNodes tries the ways in which a remote caller could become root on a
// data node, and remove the key there.
func TestKeyOfLockedBackupsGuardsNodes(t *testing.T) {
	b := emptyBench(t)
	b.must(Command{Init: &Init{ID: "cid", Node: Node{Number: 1, Name: "a", MaxVersion: clusterversion.Newest}}})
	b.addRemoteToken("1")
	b.must(storeCommand("k", config.BackupKey, false))
	b.must(Command{AddVolume: &AddVolume{Spec: lockingVolume("secret:k", backupLock)}})
	lastLock := b.m.State().Volume("v").Spec.Backups[0].LockUntil(b.now)

	node := Node{Name: "d", Peer: "10.0.0.4:7420", MaxVersion: clusterversion.Newest}
	start := config.ExecResource{Start: "/bin/start", Stop: "/bin/stop"}
	group := config.Default[config.GroupSpec]()
	group.Name = "g"
	group.Resources = []config.GroupResource{{Exec: start}}
	attacks := []Command{
		{AddToken: &Token{ID: "u", Hash: []byte("h"), Role: RoleData, Expires: b.now.AddDate(1, 0, 0)}},
		{AddNode: &AddNode{Token: "t", Hash: []byte("h"), Node: node}},
		{SetGroup: &SetGroup{New: true, Spec: group}},
	}
	wantRefusals := func(agreed time.Time) {
		t.Helper()
		for _, attack := range attacks {
			b.refusedWith(CodeLocked, "secret k", remotely(attack, agreed))
		}
		if b.m.State().CheckRemoteRecovery(agreed) == nil {
			t.Error("a remote recovery: got no error, want a refusal")
		}
	}

	wantRefusals(lastLock) // the job goes on locking
	b.must(remotely(Command{RemoveVolume: &RemoveVolume{Name: "v"}}, b.now))
	wantRefusals(lastLock.Add(-time.Second))
	b.join("2", RoleData) // with a local token
	for _, attack := range attacks {
		b.must(remotely(attack, lastLock))
	}
}

func TestKeyOfLockedBackupsCanBeRemoved(t *testing.T) {
	removeVolume := Command{RemoveVolume: &RemoveVolume{Name: "v"}}
	remove := Command{RemoveSecret: &RemoveSecret{Name: "k"}}

	t.Run("on a data node", func(t *testing.T) {
		b := newLockingBench(t, clusterversion.Newest)
		b.must(removeVolume)
		b.must(remove)
	})
	t.Run("before the upgrade is final", func(t *testing.T) {
		b := newLockingBench(t, clusterversion.StoredSecrets)
		b.addRemoteToken("1")
		b.must(removeVolume)
		b.must(remotely(remove, b.now))
	})
}

func TestStoredSecretsNeedFinalUpgrade(t *testing.T) {
	b := emptyBench(t)
	b.must(Command{Init: &Init{ID: "cid", Node: Node{Number: 1, Name: "a", MaxVersion: clusterversion.Oldest}}})
	add := Command{AddVolume: &AddVolume{Spec: volumeWithKey("secret:k")}}
	channels := []config.Channel{{Name: "c", Webhook: config.Webhook{URLFile: "secret:u"}}}
	for i, cmd := range []Command{
		add,
		storeCommand("k", config.BackupKey, false),
		{RemoveSecret: &RemoveSecret{Name: "k"}},
		{ApplySpec: &ApplySpec{Spec: config.Spec{Notify: channels}}},
	} {
		if b.m.State().CheckSettings(&cmd) == nil {
			t.Errorf("command %d: got no error, want a refusal", i)
		}
	}

	// Release 1.0 takes the reference for a file, which must remain the job's key.
	b.must(add)
	b.must(Command{ReportNode: &ReportNode{Number: 1, MaxVersion: clusterversion.Newest}})
	b.must(Command{RaiseVersion: &RaiseVersion{To: clusterversion.StoredSecrets}})
	b.must(storeCommand("other", config.BackupKey, false))
	b.refusedWith(CodeConflict, "a file named", storeCommand("k", config.BackupKey, false))
}
