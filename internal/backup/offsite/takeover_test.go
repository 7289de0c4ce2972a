package offsite

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
)

// TestAgentInBackup checks that a repository neither learns an agent's secrets nor chooses what
// runs as root.
func TestAgentInBackup(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	ctx := t.Context()
	dir := t.TempDir()
	spec := config.NewVolume("v")
	spec.Address.Agent = "heartbeat:anything"
	spec.Address.With = []string{"password=hunter2"}

	source, err := sourceOf(func() (volume.Identity, error) { return volume.Identity{}, nil }, &spec)
	must(err)
	if bytes.Contains(source.Settings, []byte("hunter2")) {
		t.Errorf("the backup has the settings %s, want them without the password", source.Settings)
	}

	repo, err := repository.OpenAs(ctx, bucket.Dir(dir), nil, repository.Owner{ID: "test"})
	must(err)
	session, err := repo.Claim(ctx)
	must(err)
	_, err = session.Save(ctx, newBackup(ctx, session, time.Now), source, nil)
	must(err)

	host := new(Host)
	request := api.TakeOverRequest{Repository: config.Repository{Location: dir}}
	if _, err := host.OpenSuccessor(ctx, "v", &request); err == nil || !strings.Contains(err.Error(), "--file") {
		t.Errorf("with the backup's agent: got %v, want an error that names --file", err)
	}

	request.Spec = &spec
	if next, err := host.OpenSuccessor(ctx, "v", &request); err != nil || len(next.Spec.Address.With) != 1 {
		t.Errorf("with the administrator's agent: got %+v, %v; want the agent with its one parameter", next, err)
	}
}
