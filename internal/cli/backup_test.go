package cli

import (
	"testing"
	"time"

	"holdfast/client/api"
)

func TestBackupsAndMirrors(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client", "*")
	s.run(ExitOK, "backup", "list")
	s.run(ExitUsage, "backup", "set", "main", "nightly")
	s.run(ExitUsage, "backup", "set", "main", "nightly", "--repository", "/b", "--key-file", "/etc/shadow")
	s.run(ExitUsage, "backup", "set", "main", "nightly", "--repository", "/b", "--keep", "yearly=1")
	s.run(ExitOK, "backup", "set", "main", "nightly", "--repository", "s3://backups/main", "--key-file", "main.key", "--export", "/data/")
	s.run(ExitUsage, "backup", "set", "main", "nightly", "--keep", "last=2")
	s.run(ExitOK, "backup", "set", "main", "nightly", "--every", "6h", "--keep", "last=2", "--yes")
	s.run(ExitOK, "export", "set", "main", "/data", "--snapshots", "daily=7")
	s.run(ExitUsage, "export", "set", "main", "/data", "--snapshots", "daily=1")
	s.run(ExitUsage, "backup", "verify")
	s.run(ExitUsage, "backup", "list", "main", "--repository", "/b")
	s.run(ExitFailed, "backup", "verify", "--repository", "/no/such/directory")
	s.run(ExitFailed, "backup", "verify", "--repository", "/no/such/directory", "-o", "json")
	s.run(ExitUsage, "backup", "run", "main", "--as-is")
	s.run(ExitUsage, "backup", "restore", "main", "--take-over")
	s.run(ExitUsage, "backup", "restore", "main", "-f", "cluster.yaml")
	s.run(ExitUsage, "backup", "restore", "main", "--to", "/data/x")
	s.run(ExitUsage, "mirror", "set", "main", "/data", "--to", "lyon1")
	s.run(ExitOK, "mirror", "set", "main", "/data", "--to", "lyon1,lyon2", "--certificate-file", "lyon.pem")
	s.run(ExitFailed, "export", "remove", "main", "/data")
	v := api.VolumeStatus{
		Name:    "main",
		Backups: []api.BackupStatus{{Name: "nightly", JobState: api.JobState{Error: "wrong key for s3://backups/main: specify the key file with which its backups were made"}}},
		Mirrors: []api.MirrorStatus{{Export: "/other"}, {Export: "/data", JobState: api.JobState{Newest: began, Age: time.Minute, MaxAge: time.Hour}}},
	}
	f.tweakWith(func(s *api.Status) { s.Volumes = []api.VolumeStatus{v} })
	s.run(ExitOK, "backup", "list")
	s.run(ExitOK, "mirror", "list")
	for _, line := range offsiteSummary(&v) {
		s.text.WriteString(line + "\n")
	}
	f.tweakWith(nil)
	s.run(ExitOK, "backup", "remove", "main", "nightly")
	s.run(ExitFailed, "backup", "remove", "main", "nightly")
	s.run(ExitUsage, "mirror", "remove", "main", "/data")
	s.run(ExitOK, "mirror", "remove", "main", "/data", "--yes")
	golden(t, "backup.txt", s.text.String())
}
