package cluster

import (
	"testing"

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
