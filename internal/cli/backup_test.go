package cli

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

func TestBackupsAndMirrors(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client", "*")
	session.run(ExitOK, "backup", "list")

	session.run(ExitUsage, "backup", "set", "main", "nightly")
	session.run(ExitUsage, "backup", "set", "main", "nightly", "--repository", "/b", "--key-file", "/etc/shadow")
	session.run(ExitUsage, "backup", "set", "main", "nightly", "--repository", "/b", "--keep", "yearly=1")
	session.run(ExitOK, "backup", "set", "main", "nightly", "--repository", "s3://backups/main", "--key-file",
		"main.key", "--export", "/data/")
	session.run(ExitUsage, "backup", "set", "main", "nightly", "--keep", "last=2")
	session.run(ExitOK, "backup", "set", "main", "nightly", "--every", "6h", "--keep", "last=2", "--yes")

	session.run(ExitUsage, "backup", "change-key", "main")
	session.run(ExitUsage, "backup", "change-key", "main", "--key-file", "main.key", "--new-key-file", "new.key")
	session.run(ExitOK, "backup", "change-key", "main", "--new-key-file", "new.key")
	session.run(ExitOK, "backup", "change-key", "main", "nightly", "--new-key-file", "new.key", "-o", "json")

	session.run(ExitOK, "export", "set", "main", "/data", "--snapshots", "daily=7")
	session.run(ExitUsage, "export", "set", "main", "/data", "--snapshots", "daily=1")

	session.run(ExitUsage, "backup", "verify")
	session.run(ExitUsage, "backup", "list", "main", "--repository", "/b")
	session.run(ExitFailed, "backup", "verify", "--repository", "/no/such/directory")
	session.run(ExitFailed, "backup", "verify", "--repository", "/no/such/directory", "-o", "json")

	session.run(ExitUsage, "backup", "run", "main", "--as-is")
	session.run(ExitUsage, "backup", "restore", "main", "--take-over")
	session.run(ExitUsage, "backup", "restore", "main", "-f", "cluster.yaml")
	session.run(ExitUsage, "backup", "restore", "main", "--to", "/data/x")

	session.run(ExitUsage, "mirror", "set", "main", "/data", "--to", "lyon1")
	session.run(ExitOK, "mirror", "set", "main", "/data", "--to", "lyon1,lyon2", "--certificate-file", "lyon.pem")
	session.run(ExitFailed, "export", "remove", "main", "/data")

	volume := api.VolumeStatus{
		Name: "main",
		Backups: []api.BackupStatus{
			{
				Name: "nightly",
				JobState: api.JobState{
					Error: "wrong key for s3://backups/main: specify the key file with which its backups were made",
				},
			},
		},
		Mirrors: []api.MirrorStatus{
			{Export: "/other"},
			{Export: "/data", JobState: api.JobState{Newest: began, Age: time.Minute, MaxAge: time.Hour}},
		},
	}
	fake.tweakWith(func(s *api.Status) { s.Volumes = []api.VolumeStatus{volume} })
	session.run(ExitOK, "backup", "list")
	session.run(ExitOK, "mirror", "list")
	for _, line := range offsiteSummary(&volume) {
		session.text.WriteString(line + "\n")
	}

	fake.tweakWith(nil)
	session.run(ExitOK, "backup", "remove", "main", "nightly")
	session.run(ExitFailed, "backup", "remove", "main", "nightly")
	session.run(ExitUsage, "mirror", "remove", "main", "/data")
	session.run(ExitOK, "mirror", "remove", "main", "/data", "--yes")

	golden(t, "backup.txt", session.text.String())
}

// TestSchedules changes schedules in ways that replace more than the flag names.
func TestSchedules(t *testing.T) {
	session := newSession(newFake(t))
	for _, step := range []struct {
		code       int
		line, want string
	}{
		{ExitOK, "volume add main --address 10.0.0.50/24 --export /data --client * --size 1.5T", ""},
		{ExitOK, "backup add main job --repository s3://backups/main --every 7d --rate 10M/s", ""},
		{ExitOK, "backup set main job --day-of-month 1", ""},
		{ExitOK, "backup list", " monthly "},
		{ExitOK, "backup set main job --every daily", ""},
		{ExitOK, "backup list", " 24h "},
		{ExitUsage, "backup set main job --keep daily=7", "rules for last and weekly"},
		{ExitOK, "backup set main job --keep daily=7 --yes", "--keep daily=7,last=3,weekly=4"},
		{ExitOK, "export set main /data --snapshots hourly=24,daily=7", ""},
		{ExitOK, "export set main /data --snapshots frequent=8,monthly=12", "snapshots for hourly and daily"},
		{ExitOK, "export set main /data --snapshots none", ""},
		{ExitFailed, "export set main /data/sub --add-client *", "`holdfast export add main /data/sub --client"},
	} {
		session.text.Reset()
		session.run(step.code, strings.Fields(step.line)...)
		got := session.text.String()
		warnsNeedlessly := step.want == "" && strings.Contains(got, "replaces the whole")
		if !strings.Contains(got, step.want) || warnsNeedlessly {
			t.Errorf("got\n%swant %q", got, step.want)
		}
	}
}
