package cli

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

func TestCopiesOfPair(t *testing.T) {
	v := api.VolumeStatus{
		Copies:   3,
		Replicas: []api.ReplicaStatus{{Active: true, InSync: true}, {Active: true, InSync: true}},
	}
	for pair, want := range map[bool]string{true: "2 of 2", false: "2 of 3"} {
		if got := copiesText(v, pair); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestEncryptedText(t *testing.T) {
	v := api.VolumeStatus{
		Replicas: []api.ReplicaStatus{
			{Node: "a", Encrypted: "yes"},
			{Node: "b", Encrypted: "no"},
			{Node: "w", Witness: true},
		},
	}
	if got := encryptedText(&v); got != "a yes, b no" {
		t.Errorf(`got %q, want "a yes, b no"`, got)
	}
}

func TestAvailableText(t *testing.T) {
	space := api.SpaceStatus{AvailableBytes: new(uint64(1 << 30)), UsedPercent: 78}
	for size, want := range map[uint64]string{0: "1.0 GiB (disk 78 % full)", 5 << 30: "1.0 GiB (78 % full)"} {
		if got := availableText(&api.VolumeStatus{SizeBytes: size, Space: space}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestSnapshotTimesHaveZone(t *testing.T) {
	row := snapshotRow(api.Snapshot{Time: time.Unix(0, 0)})
	if taken, locked := row[2], row[len(row)-1]; taken != "1970-01-01 00:00:00 UTC" || locked != "" {
		t.Errorf("got %q, want a time with its zone, and no lock", row)
	}
}

// TestTimeZoneAdvice does what setTimeZone does.
func TestTimeZoneAdvice(t *testing.T) {
	session := newSession(newFake(t))
	session.run(ExitOK, "volume", "add", "main", "--address", "10.0.0.50/24")
	session.in = session.run(ExitOK, "config", "show") + "time_zone: Europe/Berlin\n"
	session.run(ExitOK, "config", "apply", "-f", "-")
	if got := session.run(ExitOK, "config", "show"); !strings.Contains(got, "\ntime_zone: Europe/Berlin\n") {
		t.Errorf("got\n%swant the zone on a line of its own", got)
	}
}
