package cluster

import (
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// withSize returns the command that changes the size of volume v.
func withSize(b *bench, size config.Size) Command {
	changed := b.m.State().Volume("v").Spec
	changed.Size = size
	return Command{SetVolume: &SetVolume{Spec: changed}}
}

func TestSettingsRevisions(t *testing.T) {
	underBothVersions(t, clusterversion.CarriedSettings, func(b *bench, final bool) {
		b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})
		revision := func() uint64 { return b.m.State().Volume("v").Revision }
		expect := func(what string, cmd Command, rises bool) {
			b.t.Helper()
			before := revision()
			b.must(cmd)
			if after := revision(); (after > before) != (rises && final) || after < before {
				b.t.Errorf("%s: the revision went from %d to %d; want it to rise: %v",
					what, before, after, rises && final)
			}
		}

		expect("a new size", withSize(b, 1<<30), true)
		expect("the same size", withSize(b, 1<<30), false)
		expect("another volume", Command{AddVolume: &AddVolume{Spec: spec("w", "10.0.0.51/24")}}, false)

		provisioner := User{Name: "csi", Role: UserProvisioner, Volume: "v", Token: true, Hash: "h"}
		expect("a user that may open a tunnel", Command{SetUser: &SetUser{New: true, User: provisioner}}, true)

		b.now = b.now.Add(-time.Hour)
		expect("a clock that was set back", Command{RemoveUser: &RemoveUser{Name: "csi"}}, true)
	})
}

func TestReturnSettings(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})
	volume := b.m.State().Volume("v")

	lost := SettingsOf(b.m.State(), volume)
	lost.Revision += 1000
	lost.Spec.Size = 1 << 30
	lost.Spec.Copies = 5
	lost.Revoked = []Revocation{{Serial: "0a"}}
	b.must(lost.Return(volume))

	state := b.m.State()
	got := state.Volume("v")
	if got.Revision <= lost.Revision || got.Spec.Size != lost.Spec.Size || !state.IsRevoked(0 /* node */, "0a") {
		t.Errorf("got revision %d, size %v and revocations %v; want those returned, with a revision above %d",
			got.Revision, got.Spec.Size, state.Revoked, lost.Revision)
	}
	if got.Spec.Copies != volume.Spec.Copies {
		t.Errorf("got %d copies, want %d as before", got.Spec.Copies, volume.Spec.Copies)
	}

	b.refused(CodeConflict, lost.Return(volume))
}

func TestSettingsWaitAfterRecovery(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})
	b.join("b", RoleData)
	before := b.m.State().Volume("v")
	b.must(Command{Recover: &Recover{On: 1, Volumes: []uint32{before.ID}, Alone: true}})

	b.refusedWith(CodeConflict, "since the cluster was recovered", withSize(b, 1<<30))
	b.must(Command{SetUser: &SetUser{New: true, User: User{Name: "ada", Role: UserOwner, Hash: "h"}}})
	volume := b.m.State().Volume("v")
	if volume.Revision != before.Revision {
		t.Errorf("got revision %d before the volume has been heard, want %d", volume.Revision, before.Revision)
	}

	b.must(SettingsOf(b.m.State(), volume).Return(volume))
	if got := b.m.State().Volume("v").Revision; got <= before.Revision {
		t.Errorf("got revision %d afterward, want more than %d", got, before.Revision)
	}
	b.must(withSize(b, 1<<30))
}

func TestCommandsNeedTheirCredential(t *testing.T) {
	user := User{Name: "ada", Role: UserOwner, Hash: "h"}
	withOtherToken := user
	withOtherToken.Hash = "other"
	demoted := user
	demoted.Role = UserViewer

	for name, test := range map[string]struct {
		credential Credential
		withdraw   Command
	}{
		"revoked certificate": {Credential{Serial: "0a"}, Command{Revoke: &Revocation{Serial: "0a"}}},
		"removed user":        {user.Credential(), Command{RemoveUser: &RemoveUser{Name: "ada"}}},
		"new token":           {user.Credential(), Command{SetUser: &SetUser{User: withOtherToken}}},
		"lesser role":         {user.Credential(), Command{SetUser: &SetUser{User: demoted}}},
		"ended sessions":      {Credential{Session: "s"}, Command{EndSessions: &EndSessions{}}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			b.must(Command{SetUser: &SetUser{New: true, User: user}})

			b.must(Command{SetMaintenance: &SetMaintenance{On: true}, Credential: test.credential})
			b.must(test.withdraw)
			b.refused(CodeDenied, Command{SetMaintenance: &SetMaintenance{}, Credential: test.credential})
		})
	}
}

func FuzzDecodeSettings(f *testing.F) {
	example := Settings{Revision: 3, Spec: spec("v", "10.0.0.50/24"), Revoked: []Revocation{{Serial: "0a"}}}
	encoded, err := example.Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(encoded)

	f.Fuzz(func(t *testing.T, encoded []byte) {
		settings, err := DecodeSettings(encoded)
		if err != nil {
			return
		}

		encoded, err = settings.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if again, err := DecodeSettings(encoded); err != nil || !again.Same(settings) {
			t.Fatalf("%+v became %+v (error %v), want it unchanged", settings, again, err)
		}
	})
}
