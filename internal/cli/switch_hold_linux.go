package cli

import (
	"cmp"
	"context"
	"os"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/migrate/adopt"
)

// holdTimeout limits a report to the cluster, during which clients may be waiting.
const holdTimeout = 5 * time.Second

// cutoverJournal stores a cutover, and tells the cluster while it holds clients back, so that the
// status says so even after the command was killed.
type cutoverJournal struct {
	*adopt.Journal
	run *switchover

	// reported is set once this run has sent a report, and held lists the volumes of the last one.
	reported bool
	held     []string
}

// heldVolumes returns the volumes whose clients may be waiting.
func (c *cutover) heldVolumes() []string {
	if c.in("", stageServed) {
		return nil
	}

	var names []string
	for i := range c.Volumes {
		names = append(names, c.Volumes[i].Spec.Name)
	}
	return names
}

// report tells the cluster whose clients are held, if that has changed. A failure is only a
// warning, because the clients must be let through even if the cluster is down.
func (j *cutoverJournal) report(volumes []string) {
	if j.reported && slices.Equal(volumes, j.held) {
		return
	}
	j.reported, j.held = true, volumes

	if err := j.send(volumes); err != nil {
		const text = "until this command is run again, `holdfast status` may be wrong about waiting clients: "
		j.run.o.warn([]string{text + err.Error()})
	}
}

func (j *cutoverJournal) send(volumes []string) error {
	conn, err := j.run.o.client()
	if err != nil {
		return err
	}
	defer conn.Close()

	// An interrupted command that lets the clients go must still say so.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(j.run.cmd.Context()), holdTimeout)
	defer cancel()

	host, _ := os.Hostname() // the hold matters more than the name
	_, err = conn.ReportHold(ctx, api.Hold{Machine: cmp.Or(host, "localhost"), Volumes: volumes})
	return err
}
