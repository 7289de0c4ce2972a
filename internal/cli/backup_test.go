package cli

import (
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
