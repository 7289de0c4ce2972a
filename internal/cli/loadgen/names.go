package loadgen

import (
	"context"
	"errors"
	"fmt"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

const namesDir = "names"

// names is a worker that creates, renames and removes files. No other client uses the same names.
// So if a create finds that the file exists, or a rename or remove finds that it is missing, the
// server failed to recognize a retry and executed the request twice.
type names struct {
	workload    *Workload
	client      Client
	dir         nfsclient.Handle
	nextID      uint64
	present     map[string]bool
	oldestFirst []string // existing names, oldest first
}

func (w *Workload) newNames(ctx context.Context) (worker, error) {
	client, err := w.mount(ctx)
	if err != nil {
		return nil, err
	}

	n := &names{workload: w, client: client, present: make(map[string]bool)}
	n.dir, err = client.Mkdir(ctx, w.dir, namesDir, 0o755)
	if err != nil {
		return nil, fmt.Errorf("creating %s: %w", namesDir, err)
	}
	return n, nil
}

// step creates and renames a file, and removes the oldest one if there are too many.
func (n *names) step(ctx context.Context) error {
	id := n.nextID
	n.nextID++
	name := fmt.Sprintf("new-%08d", id)
	renamed := fmt.Sprintf("name-%08d", id)

	file, err := n.client.Open(ctx, n.dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded, Write: true})
	switch {
	case errors.Is(err, nfsstatus.ErrExist):
		n.workload.findings.addDuplicate(1, "creation of %s: file already exists", name)
		n.record(name) // the file must exist now
		return nil
	case err != nil:
		return fmt.Errorf("creating %s: %w", name, err)
	}
	if err := file.Close(ctx); err != nil {
		return fmt.Errorf("closing %s: %w", name, err)
	}

	err = n.client.Rename(ctx, n.dir, name, n.dir, renamed)
	switch {
	case errors.Is(err, nfsstatus.ErrNoEnt):
		n.workload.findings.addDuplicate(1, "rename of %s: file does not exist", name)
	case err != nil:
		return fmt.Errorf("renaming %s: %w", name, err)
	}

	n.record(renamed)
	n.workload.recordOps(3, 0 /* bytes */) // open, close and rename
	if len(n.oldestFirst) > n.workload.cfg.Names {
		return n.removeOldest(ctx)
	}
	return nil
}

func (n *names) record(name string) {
	n.present[name] = true
	n.oldestFirst = append(n.oldestFirst, name)
}

// removeOldest removes the oldest file. No other client removes it, so if it is missing, the server
// has executed the request twice.
func (n *names) removeOldest(ctx context.Context) error {
	name := n.oldestFirst[0]
	err := n.client.Remove(ctx, n.dir, name)
	switch {
	case errors.Is(err, nfsstatus.ErrNoEnt):
		n.workload.findings.addDuplicate(1, "removal of %s: file does not exist", name)
	case err != nil:
		return fmt.Errorf("removing %s: %w", name, err)
	}

	n.oldestFirst = n.oldestFirst[1:]
	delete(n.present, name)
	n.workload.recordOps(1, 0 /* bytes */)
	return nil
}

// verify compares the directory with its expected contents. A failed step may have left a name
// behind, so unexpected names count only if no operation has failed.
func (n *names) verify(ctx context.Context, fresh Client) error {
	found := make(map[string]bool)
	err := fresh.ReadDir(ctx, n.dir, false /* attrs */, func(e nfsclient.DirEntry) error {
		found[e.Name] = true
		return nil
	})
	if err != nil {
		return fmt.Errorf("listing %s: %w", namesDir, err)
	}

	for _, name := range n.oldestFirst {
		if !found[name] {
			n.workload.findings.addLost(1, "%s is not in %s", name, namesDir)
		}
	}

	if failures, _ := n.workload.findings.counts(); failures != 0 {
		return nil
	}
	for name := range found {
		if !n.present[name] {
			n.workload.findings.addDuplicate(1, "%s is in %s although it was renamed or removed", name, namesDir)
		}
	}
	return nil
}
