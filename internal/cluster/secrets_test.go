package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

func specWithSecrets(password string) *config.Spec {
	with := []string{"community=" + password}
	command := "/bin/db -p" + password
	return &config.Spec{
		Nodes:   []config.NodeSpec{{Name: "a", Fence: config.Fence{Agent: "fence_apc", With: with}}},
		Volumes: []config.VolumeSpec{{Name: "v", Address: config.Address{Agent: "a:b", With: with}}},
		Groups: []config.GroupSpec{{
			Name: "g",
			Resources: []config.GroupResource{
				{OCF: "a:b", With: with},
				{Exec: config.ExecResource{Start: command, Stop: command, Check: command}},
				{Mount: config.MountResource{At: "/mnt", Options: "ro,password=" + password}},
			},
			Monitors: []config.Monitor{{Command: command}},
		}},
	}
}

func TestConfigurationPrintsNoSecret(t *testing.T) {
	old := specWithSecrets("oldSECRET")
	next := specWithSecrets("newSECRET")
	changes := config.RedactedDiff(old, next)
	if len(changes) != 4 {
		t.Errorf("got the changes %v, want the fence, the address, the resources and the monitors", changes)
	}

	for _, text := range []string{
		fmt.Sprintf("%v %+[1]v %#[1]v", next),
		secret.Sprint(next),
		describe(changes),
		new(State).DescribeChanges(&Command{ApplySpec: &ApplySpec{Spec: *next}}),
	} {
		if strings.Contains(text, "SECRET") || !strings.Contains(text, secret.Hidden) {
			t.Errorf("the secrets are not hidden in %s", text)
		}
	}
}

func TestOldEventsStaySuspectAfterUpgrade(t *testing.T) {
	old := &State{ID: "1", Version: clusterversion.Oldest, NextEvent: 1, Events: []event.Event{{Seq: 1}}}
	s, result, err := old.apply(&Command{RaiseVersion: &RaiseVersion{To: clusterversion.RedactedMessages}})
	if err := errors.Join(err, result.Err()); err != nil {
		t.Fatal(err)
	}
	if !s.MayQuoteSecrets(&s.Events[0]) || s.MayQuoteSecrets(&s.Events[1]) {
		t.Errorf("the events up to %d are suspect, want only the first", s.LastUnredacted)
	}
}
